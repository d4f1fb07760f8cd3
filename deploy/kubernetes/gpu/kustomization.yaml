# Workers on GPUs, one device each: add `components: [gpu]` to the run's kustomization.yaml. The image must be built with CUDA (docs/guides/kubernetes.md).
# No device is needed beyond the workers': a new pod comes when the old one is gone.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |-
      apiVersion: batch/v1
      kind: Job
      metadata:
        name: coordinator
      spec:
        template:
          spec:
            containers:
              - name: coordinator
                env:
                  - name: BALLAST__CLUSTER__DEVICE
                    value: cuda
  - patch: |-
      apiVersion: batch/v1
      kind: Job
      metadata:
        name: worker
      spec:
        template:
          spec:
            containers:
              - name: worker
                resources:
                  limits:
                    nvidia.com/gpu: 1
                volumeMounts:
                  - name: shared-memory
                    mountPath: /dev/shm
            volumes:
              # NCCL's, between devices of one node.
              - name: shared-memory
                emptyDir:
                  medium: Memory
                  sizeLimit: 1Gi
  # NCCL chooses its ports itself.
  - target:
      kind: NetworkPolicy
      name: worker
    patch: |-
      - op: remove
        path: /spec/ingress/0/ports
      - op: remove
        path: /spec/egress/1/ports
