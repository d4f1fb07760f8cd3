# shellcheck shell=bash
# Images without a daemon: buildah, in a chroot. They are kept in $STATE/images.

BASE_IMAGE=docker.io/library/debian:bookworm-slim

images() {
    buildah --root "$STATE/images" --runroot "$STATE/images-run" "$@"
}

# The image that deploy/Containerfile begins with, from Debian's packages. It also keeps the namespaces of a pod, for which it has to do nothing.
base_image() {
    local container
    export CONTAINERS_CONF=$STATE/containers.conf CONTAINERS_REGISTRIES_CONF=$STATE/registries.conf
    cat > "$CONTAINERS_CONF" << END
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
helper_binaries_dir = ["$TOOLS/lib/podman"]
END
    : > "$CONTAINERS_REGISTRIES_CONF"
    echo '{"default": [{"type": "insecureAcceptAnything"}]}' > "$STATE/policy.json"
    container=$(images from scratch)
    images add --quiet "$container" "$CACHE/debian/root" / > /dev/null
    images config --cmd '["/bin/sleep", "infinity"]' "$container"
    images commit --quiet --rm --signature-policy "$STATE/policy.json" "$container" "$BASE_IMAGE" > /dev/null
    export_image "$BASE_IMAGE" "$STATE/base.tar"
}

# export_image IMAGE FILE: for `ctr images import`.
export_image() {
    images push --quiet --signature-policy "$STATE/policy.json" "$1" "docker-archive:$2:$1" > /dev/null
}

# builder NAME: the first stage of deploy/Containerfile, as if it had compiled this build of $BUILDS.
builder() {
    local root=$STATE/builder-$1
    mkdir -p "$root/src/target/release" "$root/etc/ssl/certs" "$root/libraries"
    strip -o "$root/src/target/release/ballast" "$BUILDS/$1"
    cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
    echo "$root"
}

# `podman build`, with $BUILDER in place of the first stage.
podman() {
    [ "$1" = build ] || { echo "podman $1 is not to be had here" >&2; return 1; }
    shift
    images build --quiet --signature-policy "$STATE/policy.json" --isolation chroot --pull=never --build-context "builder=$BUILDER" "$@" > /dev/null
}
