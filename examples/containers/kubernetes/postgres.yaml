# A database for trying the example. Its data is deleted with its pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: schema
data:
  schema.sql: CREATE TABLE likes (item text PRIMARY KEY, count bigint NOT NULL);
---
apiVersion: v1
kind: Service
metadata:
  name: postgres
spec:
  selector: {app: postgres}
  ports:
    - port: 5432
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: postgres
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: POSTGRES_USER, value: shop}
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: postgres, key: password}
            # PostgreSQL must own this directory, and the volume belongs to root.
            - {name: PGDATA, value: /var/lib/postgresql/data/shop}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
            - {name: schema, mountPath: /docker-entrypoint-initdb.d}
          readinessProbe:
            exec:
              command: [pg_isready, --host=127.0.0.1, --username=shop]
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            runAsNonRoot: true
            runAsUser: 999 # the image's user `postgres`
            runAsGroup: 999
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: data
          emptyDir: {}
        - name: schema
          configMap: {name: schema}
