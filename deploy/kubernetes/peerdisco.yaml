# Three nodes or more. Build and push an image (../docker/Dockerfile), name it below, and then:
#
#   openssl rand -hex 32 | kubectl create secret generic peerdisco --from-file=secret=/dev/stdin
#   kubectl apply -f peerdisco.yaml
apiVersion: v1
kind: Service
metadata:
  name: peerdisco
spec:
  clusterIP: None
  # A pod is ready only when it has found the others, by these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: peerdisco
  ports:
    - {name: clients, port: 8989}
    - {name: peers-tcp, port: 8990}
    - {name: peers-udp, port: 8990, protocol: UDP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: peerdisco
spec:
  serviceName: peerdisco
  # Change the number here, not with `kubectl scale`, which the next `kubectl apply` would undo.
  replicas: 3
  # The first pod waits for the others, so they must not wait for it.
  podManagementPolicy: Parallel
  # Kubernetes would stop a pod even while another is down, or while files lack copies. After a
  # change of this file, replace the pods as docs/reference/deployment.md describes.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      app.kubernetes.io/name: peerdisco
  template:
    metadata:
      labels:
        app.kubernetes.io/name: peerdisco
    spec:
      # Jobs can read what the pod can.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 8989
        runAsGroup: 8989
        fsGroup: 8989
        # Otherwise each start would open the node's private files to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: peerdisco
      containers:
        - name: peerdisco
          image: your-registry.example/peerdisco:TAG
          # Pod 0 founds the cluster if no pod has one. The last seed stands for all pods, so this
          # list stays as it is with more replicas.
          args:
            - --secret-file=/run/secrets/peerdisco/secret
            - --seeds=peerdisco-0.peerdisco,peerdisco-1.peerdisco,peerdisco-2.peerdisco,peerdisco
            # Kubernetes kills the whole pod for one greedy task, so tasks have a lower limit.
            # Keep this, times the cpus below, well under the memory there.
            - --set=coordination.job.memory_bytes=1536M
          ports:
            - {name: clients, containerPort: 8989}
            - {name: peers-tcp, containerPort: 8990}
            - {name: peers-udp, containerPort: 8990, protocol: UDP}
          # The node derives its slots from the limits.
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {cpu: "2", memory: 4Gi}
          # The client port opens when the node is a member, and a new one may wait long for others.
          startupProbe:
            httpGet: {scheme: HTTPS, port: clients, path: /healthz}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {scheme: HTTPS, port: clients, path: /healthz}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: clients, path: /readyz}
            periodSeconds: 10
            timeoutSeconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/peerdisco}
            - {name: secret, mountPath: /run/secrets/peerdisco, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret: {secretName: peerdisco, defaultMode: 288}  # 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: peerdisco
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: peerdisco
