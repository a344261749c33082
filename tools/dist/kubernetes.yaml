# Three members, without TLS or users: every pod that can reach them can read and write all keys.
# Push the image of Containerfile to your registry, and name it below. Clients connect to flotilla:2379.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
spec:
  selector: {app.kubernetes.io/name: flotilla}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: flotilla-members
spec:
  clusterIP: None
  # A member becomes ready only after it has reached the others by name.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flotilla}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
spec:
  serviceName: flotilla-members
  # Lowering this number does not remove a member.
  replicas: 3
  # The first pod cannot become ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flotilla}
    spec:
      # Kubernetes would set variables such as FLOTILLA_PORT, which the server would take for settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: flotilla}
      containers:
        - name: flotilla
          image: localhost/flotilla
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: flotilla-members.$(NAMESPACE).svc
          args:
            - server
            - --name=$(POD)
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(POD).$(DOMAIN):2380
            # Once the three members are ready, put --join=flotilla:2379 here, so that a member can be replaced.
            - --initial-cluster=flotilla-0=http://flotilla-0.$(DOMAIN):2380,flotilla-1=http://flotilla-1.$(DOMAIN):2380,flotilla-2=http://flotilla-2.$(DOMAIN):2380
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Allows an hour: a member that migrates or rebuilds its storage engine would otherwise be killed and start over.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          # /livez does not need a majority, so losing the majority does not restart the remaining member.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/flotilla}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
