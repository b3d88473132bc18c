# A three-server ensemble for Kubernetes 1.31 or later, with at least three nodes. See server/packaging/README.md for
# deployment, scaling and smaller clusters.
#
# Quorate's client connects to quorate:2181. Give other clients the three pods, because they can spend a whole session
# timeout on the pod of a dead node behind that one address:
# quorate-1.quorate-servers:2181,quorate-2.quorate-servers:2181,quorate-3.quorate-servers:2181
#
# Start a rollout only while all pods are ready, because it can stop a voter while another is down. If it is stuck at
# its first pod, as after a bad image, you can undo it immediately. Otherwise let it finish before you undo it.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app: quorate}
spec:
  # Pods become ready long after they serve, and sessions would expire meanwhile if all had restarted. A server that
  # is not serving closes the connection, and the client retries.
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: client, port: 2181}
---
# Peer DNS names such as quorate-1.quorate-servers.NAMESPACE.svc. They must resolve before the pods are ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-servers
  labels: {app: quorate}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: quorum, port: 2888}
    - {name: election, port: 3888}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: {app: quorate}
spec:
  serviceName: quorate-servers
  replicas: 3
  # Ordinals start at 1, like server ids.
  ordinals: {start: 1}
  # No pod becomes ready until a quorum is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7000"}
    spec:
      # Long enough to drain requests in flight. SIGTERM also triggers leadership transfer, so no preStop hook
      # is needed.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          # While fewer nodes are usable, an evicted server waits. Otherwise it would join another one, and stay there.
          minDomains: 3
          # Otherwise a tainted node counts as an empty host, and five servers do not fit on three workers.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: quorate}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: quorate}
      containers:
        - name: quorate
          image: quorate
          env:
            - name: ZOO_MY_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The last line for a server id wins. The first three servers are therefore voters, and any further
            # server is a non-voter until `reconfig` promotes it.
            - name: ZOO_SERVERS
              value: >-
                server.$(ZOO_MY_ID)=quorate-$(ZOO_MY_ID).quorate-servers.$(POD_NAMESPACE).svc:2888:3888:observer;2181
                server.1=quorate-1.quorate-servers.$(POD_NAMESPACE).svc:2888:3888;2181
                server.2=quorate-2.quorate-servers.$(POD_NAMESPACE).svc:2888:3888;2181
                server.3=quorate-3.quorate-servers.$(POD_NAMESPACE).svc:2888:3888;2181
            # With unanimousBootstrap, pods that have lost their volumes cannot form a second, empty ensemble.
            # With standaloneEnabled=false, a pod that lists only itself in ZOO_SERVERS waits instead of serving alone.
            # memoryLimit leaves room in the pod's memory for connections, and for a backup's copy of the data.
            - name: ZOO_CFG_EXTRA
              value: >-
                unanimousBootstrap=true
                reconfigEnabled=true
                standaloneEnabled=false
                quorumListenOnAllIPs=true
                admin.serverAddress=0.0.0.0
                memoryLimit=384MiB
                superUser=super
                metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
            - name: ZOO_AUTOPURGE_PURGEINTERVAL
              value: "24"
            # Four-letter words that `quorate-cli doctor` and `top` need.
            - name: ZOO_4LW_COMMANDS_WHITELIST
              value: mntr,conf,cons,load
            # Superuser credentials for reconfiguration. `quorate-cli --sasl-user super` reads the first variable.
            - name: QUORATE_SASL_PASSWORD
              valueFrom: {secretKeyRef: {name: quorate, key: password}}
            - name: SERVER_JVMFLAGS
              value: -Dzookeeper.SASLAuthenticationProvider.superPassword=$(QUORATE_SASL_PASSWORD)
          ports:
            - {name: client, containerPort: 2181}
            - {name: quorum, containerPort: 2888}
            - {name: election, containerPort: 3888}
            - {name: admin, containerPort: 8080}
            - {name: metrics, containerPort: 7000}
          # Succeeds once the data is loaded.
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            timeoutSeconds: 5
          # A new pod has a new address, and DNS may serve the old one for 30 seconds. If the next pod were replaced
          # or evicted sooner, the others could elect a leader that they cannot reach. minReadySeconds is not enough:
          # evictions ignore it, as do some Kubernetes versions with parallel pod management.
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            initialDelaySeconds: 35
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data, subPath: data}
            - {name: data, mountPath: /datalog, subPath: log}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
