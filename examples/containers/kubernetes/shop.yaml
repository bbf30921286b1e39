# Three replicas of each service, and an agent. Needs Kubernetes 1.30 or later, and passes the
# `restricted` Pod Security level. README.md shows how to create the images and Secrets.
#
# Keep `enableServiceLinks: false`, or a Service whose name starts with "weft" adds WEFT_ variables.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop
data:
  WEFT_CLUSTER: shop
  WEFT_SEED: peers
  WEFT_KEY_FILE: /etc/weft/key
  DATABASE_URL: postgres://shop@postgres/shop
---
# The seed. It resolves to every pod of the mesh, including those that are not ready, because peers
# look for each other before they become ready.
apiVersion: v1
kind: Service
metadata:
  name: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {mesh: shop}
---
apiVersion: v1
kind: Service
metadata:
  name: rust
spec:
  selector: {app: rust}
  ports:
    - port: 8000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rust
spec:
  replicas: 3
  selector:
    matchLabels: {app: rust}
  template:
    metadata:
      labels: {app: rust, mesh: shop}
    spec:
      enableServiceLinks: false
      containers:
        - name: rust
          image: shop-rust:1
          envFrom:
            - configMapRef: {name: shop}
          env:
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
          volumeMounts:
            - {name: weft, mountPath: /etc/weft, readOnly: true}
          readinessProbe:
            httpGet: {path: /health, port: 8000}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            # Delays SIGTERM until the Service has stopped sending new requests.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: weft
          secret: {secretName: weft}
---
apiVersion: v1
kind: Service
metadata:
  name: python
spec:
  selector: {app: python}
  ports:
    - port: 8000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: python
spec:
  replicas: 3
  selector:
    matchLabels: {app: python}
  template:
    metadata:
      labels: {app: python, mesh: shop}
    spec:
      enableServiceLinks: false
      containers:
        - name: python
          image: shop-python:1
          envFrom:
            - configMapRef: {name: shop}
          env:
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
          volumeMounts:
            - {name: weft, mountPath: /etc/weft, readOnly: true}
          readinessProbe:
            httpGet: {path: /health, port: 8000}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            # Delays SIGTERM until the Service has stopped sending new requests.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: weft
          secret: {secretName: weft}
---
apiVersion: v1
kind: Service
metadata:
  name: node
spec:
  selector: {app: node}
  ports:
    - port: 8000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: node
spec:
  replicas: 3
  selector:
    matchLabels: {app: node}
  template:
    metadata:
      labels: {app: node, mesh: shop}
    spec:
      enableServiceLinks: false
      initContainers:
        # A sidecar, which stops after the service. Both have the same user, so they need no token.
        - name: agent
          image: shop-agent:1
          restartPolicy: Always
          envFrom:
            - configMapRef: {name: shop}
          volumeMounts:
            - {name: weft, mountPath: /etc/weft, readOnly: true}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: shop-node:1
          command: [node, shop.ts]
          envFrom:
            - configMapRef: {name: shop}
          env:
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
          readinessProbe:
            httpGet: {path: /health, port: 8000}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            # Delays SIGTERM until the Service has stopped sending new requests.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: weft
          secret: {secretName: weft}
---
# Only for diagnosis and `weft invalidate`. The services do not need it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: agent
spec:
  replicas: 1
  selector:
    matchLabels: {app: agent}
  template:
    metadata:
      labels: {app: agent, mesh: shop}
    spec:
      enableServiceLinks: false
      containers:
        - name: agent
          image: shop-agent:1
          envFrom:
            - configMapRef: {name: shop}
          volumeMounts:
            - {name: weft, mountPath: /etc/weft, readOnly: true}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: weft
          secret: {secretName: weft}
