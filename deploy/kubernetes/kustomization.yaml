# One run on a cluster:
#   ballast certs --out deploy/kubernetes/certs --host coordinator
#   kubectl apply -k deploy/kubernetes
# docs/guides/kubernetes.md explains each piece. Change run.toml, and parallelism/completions in worker.yaml with cluster.workers.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ballast
resources:
  - namespace.yaml
  - coordinator.yaml
  - worker.yaml
  - network-policy.yaml
  - disruption-budget.yaml
  - model-cache.yaml
configurations: [names.yaml]
configMapGenerator:
  - name: ballast-run
    files: [run.toml]
# The files of `ballast certs`: each side gets what it shows and checks, workers no token but theirs. Their names have no hash, so that pods
# see renewed files.
secretGenerator:
  - name: coordinator-security
    files: [certs/ca.pem, certs/server.pem, certs/server.key, certs/tokens, certs/observer.token]
    options: {disableNameSuffixHash: true}
  - name: worker-security
    files: [certs/ca.pem, certs/worker.pem, certs/worker.key, certs/worker.token]
    options: {disableNameSuffixHash: true}
labels:
  - pairs:
      app.kubernetes.io/name: ballast
    includeSelectors: false
    includeTemplates: true
images:
  - name: ballast
    newName: localhost/ballast
    newTag: 0.1.0
