# Three replicas of the program in service/mod.rs. Create the password first:
#
#   kubectl create secret generic app --from-literal=password="$(openssl rand -hex 24)"
#
# Apply a change, or roll one back, only while all pods are ready. A rolling update ignores the disruption budget and
# can stop a pod while another is down, which leaves no quorum.
apiVersion: v1
kind: Service
metadata:
  name: app
spec:
  clusterIP: None
  # The replicas must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: app
  ports:
    - { name: client, port: 2181 }
    - { name: quorum, port: 2888 }
    - { name: election, port: 3888 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: app
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: app
spec:
  serviceName: app
  # Scale freely from three upwards, and leave HOSTS as it is. The further pods run without a vote.
  replicas: 3
  # The first pod becomes ready only together with others.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: app
  template:
    metadata:
      labels:
        app: app
    spec:
      securityContext:
        # Lets an image that does not run as root write to a new volume.
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
      # Each pod needs a node of its own, so that the loss of a node costs at most one voter.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: app
      containers:
        - name: app
          # An image whose entry point is the example `embedded`.
          image: app
          args: [--serve]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # The voters. Without the namespace, the name of a missing pod would be looked up in public DNS.
            # A volume belongs to one name, so an existing deployment must keep its spelling in both variables.
            - name: HOSTS
              value: app-0.app.$(POD_NAMESPACE).svc,app-1.app.$(POD_NAMESPACE).svc,app-2.app.$(POD_NAMESPACE).svc
            - name: ADDRESS
              value: $(POD_NAME).app.$(POD_NAMESPACE).svc
            - name: DATA
              value: /var/lib/app
            - name: PASSWORD
              valueFrom:
                secretKeyRef: { name: app, key: password }
          # A new pod has a new address, and DNS may serve the old one for 30 seconds. If the next pod were replaced
          # or evicted sooner, the others could elect a leader that they cannot reach.
          readinessProbe:
            httpGet:
              path: /ready
              port: 8080
            initialDelaySeconds: 35
            periodSeconds: 1
          volumeMounts:
            - name: data
              mountPath: /var/lib/app
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 5Gi
