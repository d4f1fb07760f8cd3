#!/usr/bin/env bash
# What lab.sh does within its namespaces: the commands of docs/guides/kubernetes.md, and what goes wrong between them. Says each step, with the seconds since the start.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
for part in images cluster documented; do
    # shellcheck source=/dev/null
    . "$here/$part.sh"
done

say() {
    printf '[%4d s] %s\n' "$SECONDS" "$*"
}

# Says where it went wrong, and what the cluster knows of it.
failed() {
    local code=$1 line=$2
    trap - ERR
    {
        say "failed at story.sh, line $line"
        kubectl -n ballast get pods,jobs --output wide
        kubectl -n ballast get events --sort-by=.lastTimestamp | tail -n 20
        for log in /var/log/node-*/*/*/*.log; do
            echo "== $log"
            tail -n 15 "$log"
        done
    } >&2 || true
    exit "$code"
}
set -E
trap '[ "$BASHPID" != $$ ] || failed $? $LINENO' ERR

ballast() {
    "$BUILDS/old" "$@"
}

# What programs leave in fixed places ends with these namespaces too.
for place in /run /var/lib /var/log; do
    mount -t tmpfs lab "$place"
done
mkdir /run/netns

# The documents' commands begin in a checkout. Two cores do for this cluster, and a small model.
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0='*' GIT_DIR
GIT_DIR=$(git -C "$REPOSITORY" rev-parse --absolute-git-dir)
mkdir "$STATE/checkout"
cp -r "$REPOSITORY"/{deploy,examples,LICENSE,.containerignore} "$STATE/checkout"
cd "$STATE/checkout"
rm -rf deploy/kubernetes/certs
mkdir deploy/kubernetes/lab
{
    cat "$here/small.yaml"
    sed 's/^\(.*\)=\(.*\)$/                  - {name: \1, value: "\2"}/' "$here/settings.env"
} > deploy/kubernetes/lab/kustomization.yaml
echo 'components: [lab]' >> deploy/kubernetes/kustomization.yaml
echo 'components: [../kubernetes/gpu]' >> deploy/another-run/kustomization.yaml
sed -i 's/value: cuda/value: cpu/' deploy/kubernetes/gpu/kustomization.yaml

# Volumes that all nodes reach, being folders of one machine.
volume() {
    mkdir -p "$STATE/volumes/$1"
    chown 65532:65532 "$STATE/volumes/$1"
    cat << END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec: {capacity: {storage: $2}, accessModes: [$3], storageClassName: lab, hostPath: {path: $STATE/volumes/$1}}
END
}

# What the disturbed run must lead to: the same run on this machine, by `ballast train`.
undisturbed() {
    sed -e '/^\[security\]/,/^$/d' -e "s#/usr/share/ballast#$REPOSITORY#" deploy/kubernetes/run.toml > "$STATE/undisturbed.toml"
    # shellcheck disable=SC2046
    env $(cat "$here/settings.env") BALLAST__MODEL__SOURCE="$REPOSITORY/e2e/fixtures/tiny-model" XDG_CACHE_HOME="$STATE/cache" \
        "$BUILDS/old" train "$STATE/undisturbed.toml" --set cluster.bind=127.0.0.1:0 --set run.dir="$STATE/undisturbed" > "$STATE/undisturbed.log" 2>&1
}

# How the run stands, as JSON; with another local port than the documents' that of another run.
status() {
    eval "$(command_of 'ballast status' | sed "s/:7070/:${1:-7070}/") --json"
}

# Whether so many workers train, and so many steps are done.
at_work() {
    status "$2" > "$STATE/status-$2.json" &&
        jq --exit-status ".step >= ${3:-1} and ([.workers[] | select(.rank != null)] | length) == $1" "$STATE/status-$2.json"
}

# Waits until two workers have done ten more steps than when this was last asked.
goes_on() {
    local port=${1:-7070}
    await 180 at_work 2 "$port" $(($(jq .step "$STATE/status-$port.json" 2> /dev/null || echo 0) + 10))
    jq --raw-output '"step \(.step) of \(.total_steps) by \(.workers | length) workers"' "$STATE/status-$port.json"
}

# As an operator does it who looks at the run all night.
forward() {
    while :; do
        eval "$1" || true
        sleep 0.2
    done > /dev/null 2>&1
}

# pods ROLE COORDINATOR FIELD: of those at work in that coordinator's run.
pods() {
    kubectl -n ballast get pods --selector "app.kubernetes.io/component=$1,app.kubernetes.io/instance=$2" \
        --field-selector status.phase=Running --output "jsonpath={range .items[*]}{$3}{'\n'}{end}"
}

# The pod of a worker that could not take part.
unfit() {
    kubectl -n ballast get pods --output json | jq --raw-output --exit-status \
        '[.items[] | select(any(.status.containerStatuses[]?; .state.terminated.exitCode == 69)) | "pod/" + .metadata.name] | first // empty'
}

delete_one() {
    local found
    found=$(pods "$1" "$2" .metadata.name)
    kubectl -n ballast delete pod "${found%%$'\n'*}" > /dev/null
}

say "images: Debian, and Ballast by the shipped container file"
export BUILDER
BUILDER=$(builder old)
base_image
documented 'podman build'
export_image localhost/ballast:0.1.0 "$STATE/ballast.tar"
BUILDER=$(builder new)
eval "$(command_of 'podman build' | sed 's/0\.1\.0/0.1.1/')"
export_image localhost/ballast:0.1.1 "$STATE/upgrade.tar"

say "a control plane and two nodes"
control_plane
undisturbed &
reference=$!
node 1 "$STATE"/{base,ballast,upgrade}.tar
node 2 "$STATE"/{base,ballast,upgrade}.tar
{
    echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,'
    echo '  metadata: {name: lab, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}'
    volume runs 10Gi ReadWriteOnce
    volume more-runs 10Gi ReadWriteOnce
    volume models 50Gi ReadWriteMany
} > "$STATE/volumes.yaml"
cp -r "$REPOSITORY/e2e/fixtures/tiny-model" "$STATE/volumes/models/model"
kubectl apply --filename "$STATE/volumes.yaml" > /dev/null
await 60 ready 2
wait "$reference"

say "the run begins"
documented 'ballast certs' > /dev/null
documented 'namespace.yaml' > /dev/null
HF_TOKEN=hf_lab documented 'create secret' > /dev/null
documented 'kubectl apply -k deploy/kubernetes' > /dev/null
forward "$(command_of 'port-forward')" &
say "$(goes_on)"
documented 'logs -f' > "$STATE/coordinator.log" 2>&1 &
kubectl -n ballast exec job/worker -- printenv HF_TOKEN | grep --quiet hf_lab
kubectl -n ballast get poddisruptionbudget worker --output 'jsonpath={.status.disruptionsAllowed}' | grep --quiet 1

# Each node has one device, as far as Kubernetes knows.
for node in node-1 node-2; do
    kubectl patch node "$node" --subresource=status --type=json \
        --patch '[{"op": "add", "path": "/status/capacity/nvidia.com~1gpu", "value": "1"}]' > /dev/null
done
# Its image is another build on each node.
ctr_on() {
    ctr --address "/run/$1.sock" --namespace k8s.io "${@:2}" > /dev/null
}
ctr_on node-1 images tag localhost/ballast:0.1.0 localhost/ballast:mixed
ctr_on node-2 images tag localhost/ballast:0.1.1 localhost/ballast:mixed
echo 'images: [{name: localhost/ballast, newTag: mixed}]' >> deploy/another-run/kustomization.yaml
say "another run begins beside it, whose workers take all GPUs, and whose image is another build on each node"
documented 'deploy/another-run' > /dev/null
forward "$(command_of 'port-forward' | sed 's/coordinator 7070/coordinator-b 7071:7070/')" &
await 60 unfit
kubectl -n ballast logs "$(unfit)" | grep 'error\[' | head -n 1
await 60 at_work 1 7071
say "one worker was refused, the other trains; the image is set right"
case $(pods coordinator coordinator-b .spec.nodeName) in
    node-1) ctr_on node-2 images tag --force localhost/ballast:0.1.0 localhost/ballast:mixed ;;
    node-2) ctr_on node-1 images tag --force localhost/ballast:0.1.1 localhost/ballast:mixed ;;
esac
say "$(goes_on 7071)"
say "one of its pods is deleted: the next one waits for the device"
delete_one worker coordinator-b
say "$(goes_on 7071)"
say "it is stopped for good"
eval "$(command_of 'ballast stop' | sed 's/:7070/:7071/')"
kubectl -n ballast wait --for=condition=Complete job/coordinator-b job/worker-b --timeout=60s > /dev/null
say "started again, it ends at once"
kubectl -n ballast delete job coordinator-b worker-b --cascade=foreground > /dev/null
kubectl apply -k deploy/another-run > /dev/null
kubectl -n ballast wait --for=condition=Complete job/coordinator-b job/worker-b --timeout=60s > /dev/null

at_work 2 7070 > /dev/null
say "certificates and tokens are renewed, and a worker's pod is deleted"
rm -r deploy/kubernetes/certs
documented 'ballast certs' > /dev/null
documented 'kubectl apply -k deploy/kubernetes' > /dev/null
delete_one worker coordinator
say "$(goes_on)"

NODE=$(pods coordinator coordinator .spec.nodeName)
say "the coordinator's node, $NODE, is drained"
documented 'kubectl drain' > /dev/null
say "$(goes_on), the coordinator on $(pods coordinator coordinator .spec.nodeName)"
kubectl uncordon "$NODE" > /dev/null

say "another build takes the run over"
documented 'delete job' > /dev/null
documented 'newTag'
documented 'kubectl apply -k deploy/kubernetes' > /dev/null
say "$(goes_on)"

kubectl -n ballast wait --for=condition=Complete job/coordinator job/worker --timeout=300s > /dev/null
say "the run is complete, and so are both Jobs"
documented 'results.yaml' > /dev/null
documented 'wait --for=condition=Ready pod/results' > /dev/null
documented 'ballast audit' | tee "$STATE/audit"
grep --quiet '^proven' "$STATE/audit"
documented 'kubectl -n ballast cp'
documented 'delete pod results' > /dev/null
sha256sum "$STATE/undisturbed/adapter/adapter_model.safetensors" adapter/adapter_model.safetensors | cut --characters=1-64 | uniq > "$STATE/hashes"
[ "$(wc --lines < "$STATE/hashes")" = 1 ]
all_documented
say "its adapter is that of an undisturbed run: $(cat "$STATE/hashes")"
