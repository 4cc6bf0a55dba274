# Three identical table servers, each a member of the cluster. README.md has the steps, and check_tables.py plays them through.

# Gives each pod its name. Members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: seriatim-tables-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: seriatim-tables}
  ports:
    - {name: sequencer, port: 7600}
    - {name: peers, port: 7602}
    - {name: admin, port: 7651}
---
# The address for applications.
apiVersion: v1
kind: Service
metadata:
  name: seriatim-tables
spec:
  selector: {app.kubernetes.io/name: seriatim-tables}
  ports:
    - {name: client, port: 7650}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seriatim-tables
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: seriatim-tables}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seriatim-tables
spec:
  serviceName: seriatim-tables-members
  replicas: 3
  # No member is ready without a majority, so an ordered start would wait for the first pod for ever.
  podManagementPolicy: Parallel
  # One pod at a time, each after the one before is ready.
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {app.kubernetes.io/name: seriatim-tables}
  template:
    metadata:
      labels: {app.kubernetes.io/name: seriatim-tables}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The server stops within 8 s. A leader hands over first.
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 7600
        runAsGroup: 7600
        fsGroup: 7600
        # Otherwise each start would open the data files to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: seriatim-tables}
      containers:
        - name: seriatim
          # Built from packaging/Dockerfile.
          image: registry.example/seriatim:0.1.0
          command: [seriatim, tables, serve, -c, /etc/seriatim/tables.toml]
          # These override the settings file.
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The pod's entry among the members. The name may not resolve yet when the pod starts.
            - {name: SERIATIM_TABLES_ADVERTISE, value: "$(POD).seriatim-tables-members.$(NAMESPACE).svc"}
            # Below the volume's root, which the group may read.
            - {name: SERIATIM_TABLES_DATA, value: /var/lib/seriatim/data}
            - {name: SERIATIM_TABLES_LISTEN, value: "0.0.0.0:7650"}
            # For probes and metrics. Only this port works without TLS and tokens, and it is read-only.
            - {name: SERIATIM_TABLES_ADMIN, value: "0.0.0.0:7651"}
            - {name: SERIATIM_TABLES_TRUST_NETWORK, value: admin}
          ports:
            - {name: sequencer, containerPort: 7600}
            - {name: peers, containerPort: 7602}
            - {name: client, containerPort: 7650}
            - {name: admin, containerPort: 7651}
          # The probe passes while a pod waits for the others. Before that, the pod verifies its log.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # Not /readyz, which passes before the pod can vote. One failure may be an election.
          readinessProbe:
            httpGet: {path: /caughtupz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # No CPU limit: a throttled leader misses its heartbeats.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/seriatim}
            - {name: settings, mountPath: /etc/seriatim, readOnly: true}
      volumes:
        # The three files from `seriatim tables setup`.
        - name: settings
          secret: {secretName: seriatim-tables, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # 4 GiB of history, and 3 GiB of log and images.
          requests: {storage: 10Gi}
