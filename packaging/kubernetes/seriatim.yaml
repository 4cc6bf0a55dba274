# A cluster of three sequencers, without table servers. README.md has the steps, and check.py plays them through.

# Gives each pod its name. Members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: seriatim-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: seriatim}
  ports:
    - {name: client, port: 7600}
    - {name: admin, port: 7601}
    - {name: peers, port: 7602}
---
# The address for clients. Any member redirects them to the leader's name.
apiVersion: v1
kind: Service
metadata:
  name: seriatim
spec:
  selector: {app.kubernetes.io/name: seriatim}
  ports:
    - {name: client, port: 7600}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seriatim
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: seriatim}
---
# A second barrier beside the tokens.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: seriatim
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: seriatim}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: seriatim}
      ports: [{port: 7600}, {port: 7602}]
    - from:
        - podSelector:
            matchLabels: {seriatim-client: "true"}
      ports: [{port: 7600}]
    # Metrics. The port is read-only.
    - ports: [{port: 7601}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seriatim
spec:
  serviceName: seriatim-members
  replicas: 3
  # No member is ready without a majority, so an ordered start would wait for the first pod for ever.
  podManagementPolicy: Parallel
  # One pod at a time, each after the one before is ready.
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {app.kubernetes.io/name: seriatim}
  template:
    metadata:
      labels: {app.kubernetes.io/name: seriatim}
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
                matchLabels: {app.kubernetes.io/name: seriatim}
      containers:
        - name: seriatim
          # Built from packaging/Dockerfile.
          image: registry.example/seriatim:0.1.0
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: "seriatim-members.$(NAMESPACE).svc"}
            - {name: SERIATIM_ADVERTISE, value: "$(POD).$(DOMAIN)"}
            # Below the volume's root, which may hold lost+found.
            - {name: SERIATIM_DATA, value: /var/lib/seriatim/data}
            - {name: SERIATIM_LISTEN, value: "0.0.0.0:7600"}
            - {name: SERIATIM_PEERS, value: "0.0.0.0:7602"}
            - {name: SERIATIM_TOKENS, value: /etc/seriatim/tokens}
            - {name: SERIATIM_TLS_CERT, value: /etc/seriatim/cert.pem}
            - {name: SERIATIM_TLS_KEY, value: /etc/seriatim/key.pem}
            - {name: SERIATIM_CLUSTER_CA, value: /etc/seriatim/cert.pem}
            - {name: SERIATIM_CLUSTER_SECRET, value: /etc/seriatim/cluster-secret}
            # For probes and metrics. Only this port works without TLS and tokens, and it is read-only.
            - {name: SERIATIM_ADMIN, value: "0.0.0.0:7601"}
            - {name: SERIATIM_TRUST_NETWORK, value: admin}
          command:
            - bash
            - -euc
            - |
              others=()
              for pod in "${POD%-*}"-{0,1,2}; do
                  if [[ $pod != "$POD" ]]; then others+=("$pod.$DOMAIN:7600"); fi
              done
              another_listens() {
                  for other in "${others[@]}"; do
                      if timeout 10 bash -c ": </dev/tcp/${other/://}" 2>/dev/null; then return 0; fi
                  done
                  return 1
              }

              # An empty pod cannot tell a new cluster from one whose members are away. So only an operator's
              # request founds a cluster, and only a request that is made while this pod waits.
              request=/var/lib/seriatim/cluster-init
              rm -f "$request"
              if [[ ! -e $SERIATIM_DATA/identity ]]; then
                  trap 'exit 0' TERM
                  echo "waiting for a member to join, or for the file $request to found a new cluster"
                  until another_listens; do
                      if rm "$request" 2>/dev/null; then exec seriatim serve --cluster-init; fi
                      sleep 0.5
                  done
              fi
              exec seriatim serve --join "$(IFS=,; echo "${others[*]}")" \
                  --join-token-file /etc/seriatim/admin.token --join-tls-ca /etc/seriatim/cert.pem
          ports:
            - {name: client, containerPort: 7600}
            - {name: admin, containerPort: 7601}
            - {name: peers, containerPort: 7602}
          # Nothing answers while a pod waits for a cluster or replays its log: up to an hour.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # Not /readyz, which only the leader passes. One failure may be an election.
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
            - {name: credentials, mountPath: /etc/seriatim, readOnly: true}
      volumes:
        # The files that README.md creates.
        - name: credentials
          secret: {secretName: seriatim, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
