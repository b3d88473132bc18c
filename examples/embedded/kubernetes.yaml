# Three replicas of the program in service/mod.rs. Create the password first:
#
#   kubectl create secret generic app --from-literal=password="$(openssl rand -hex 24)"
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
  # Raise this together with HOSTS. Lower it only after the shorter HOSTS has been rolled out.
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
            - name: HOSTS
              value: app-0.app,app-1.app,app-2.app
            - name: DATA
              value: /var/lib/app
            - name: PASSWORD
              valueFrom:
                secretKeyRef: { name: app, key: password }
          readinessProbe:
            httpGet:
              path: /ready
              port: 8080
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
