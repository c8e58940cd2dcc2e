# A coordinator, and a node on each machine. It needs a secret first: see docs/recipes/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: weft
spec:
  selector: {app: weft}
  ports:
    - {name: http, port: 8080}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: weft
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: weft
spec:
  replicas: 1
  # Two coordinators must not use one disk.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: weft}
  template:
    metadata:
      labels: {app: weft}
    spec:
      containers:
        - name: coordinator
          image: weft
          args: [coordinator, --host, "0.0.0.0", --advertise, "http://weft:8080"]
          env:
            - name: WEFT_SECRET
              valueFrom: {secretKeyRef: {name: weft, key: secret}}
          ports:
            - {containerPort: 8080}
          readinessProbe:
            httpGet: {path: /health, port: 8080}
          resources:
            requests: {memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/weft}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: weft}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft-node
spec:
  selector:
    matchLabels: {app: weft-node}
  template:
    metadata:
      labels: {app: weft-node}
    spec:
      terminationGracePeriodSeconds: 3690
      containers:
        - name: node
          image: weft
          args: [node, --lend, 4GiB, --name, $(MACHINE)]
          env:
            - name: MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: WEFT_COORDINATOR
              value: http://weft:8080
            - name: WEFT_ENCRYPTION  # A new pod then sends not even its first request in plaintext.
              value: "on"
            - name: WEFT_SECRET
              valueFrom: {secretKeyRef: {name: weft, key: secret}}
          ports:
            - {containerPort: 50051}
          resources:
            requests: {memory: 4608Mi}
            limits: {memory: 4608Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/weft}
      volumes:
        - name: data
          hostPath: {path: /var/lib/weft, type: DirectoryOrCreate}
