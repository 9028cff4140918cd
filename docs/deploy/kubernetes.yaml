# Three nodes that find each other by the name of their service. docs/deployment.md says how to start them.
# Each pod keeps its name and its volume, and has a machine of its own, as a voter of leases needs.
apiVersion: v1
kind: Service
metadata:
  name: store
spec:
  clusterIP: None                 # the name stands for the addresses of all pods
  publishNotReadyAddresses: true  # pods must find each other before they are ready
  selector: {app: store}
  ports:
    - {name: partisan, port: 9000}
    - {name: http, port: 9464}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: store
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow  # otherwise two broken pods would block their own repair
  selector:
    matchLabels: {app: store}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: store
spec:
  serviceName: store
  replicas: 3
  podManagementPolicy: Parallel   # a node is ready when it has met another one
  updateStrategy:
    type: OnDelete                # a rolling update stops a pod while another is down: use `roll`
  selector:
    matchLabels: {app: store}
  template:
    metadata:
      labels: {app: store}
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001            # the group of the image's user may write to the volume
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: store}
      containers:
        - name: store
          image: partisan
          env:
            - name: PARTISAN_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # For a new cluster, add these lines, so that pods of other namespaces are rejected by
            # name. Do not add them to a running one: nodes with different names cannot connect.
            # - name: PARTISAN_CLUSTER
            #   valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: PARTISAN_SECRET
              valueFrom: {secretKeyRef: {name: store, key: secret}}
            - {name: PARTISAN_REQUIRE_SECRET, value: "true"}
            - {name: PARTISAN_DISCOVER, value: "dns:store:9000"}
            - {name: PARTISAN_HTTP, value: "0.0.0.0:9464"}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The DNS names of the pod and of the service. Short forms such as `store-0.store` and
            # `store.dev` are omitted, because they are also public domains.
            - name: PARTISAN_HTTP_HOSTS
              value: "$(PARTISAN_NAME).store.$(NAMESPACE).svc,$(PARTISAN_NAME).store.$(NAMESPACE).svc.cluster.local,\
                store,store.$(NAMESPACE).svc,store.$(NAMESPACE).svc.cluster.local"
            - {name: PARTISAN_STATE_DIR, value: /var/lib/partisan}
          volumeMounts:
            - {name: state, mountPath: /var/lib/partisan}
          ports:
            - {name: partisan, containerPort: 9000}
            - {name: http, containerPort: 9464}
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:          # not /health: a restart connects no cluster
            httpGet: {path: /live, port: http}
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 512Mi}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
