# The default values of the chart of 0.6.0, without their comments. Replace them at each release.
replicas: 3
cluster:
  bootstrapExpect: null
  shards: 16
  domain: cluster.local
  secretName: ""
  certificateSecret: ""
  allowPlaintext: null
image:
  repository: zwerm
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
nameOverride: ""
fullnameOverride: ""
auth:
  allowAnonymous: false
  policyConfigMap: ""
  policySecret: ""
  usersSecret:
    name: ""
    key: users
  postgres:
    passwordSecret:
      name: ""
      key: password
    caSecret:
      name: ""
      key: ca.crt
    certificateSecret:
      name: ""
  http:
    tokenSecret:
      name: ""
      key: token
    caSecret:
      name: ""
      key: ca.crt
listeners:
  mqtt:
    enabled: true
    port: 1883
    maxConnections: 100000
    proxyProtocol: false
    name: ""
    mountPoint: ""
  mqtts:
    enabled: false
    port: 8883
    maxConnections: 100000
    proxyProtocol: false
    name: ""
    mountPoint: ""
  ws:
    enabled: false
    port: 8083
    maxConnections: 100000
    proxyProtocol: false
    name: ""
    mountPoint: ""
    path: ""
    trustedProxies: []
  wss:
    enabled: false
    port: 8084
    maxConnections: 100000
    proxyProtocol: false
    name: ""
    mountPoint: ""
    path: ""
    trustedProxies: []
tls:
  secretName: ""
  minVersion: "1.2"
  clients:
    caSecretName: ""
    caKey: ca.crt
    certificate: required
    asUsername: false
    crl:
      configMap: ""
      secretName: ""
      key: ca.crl
      rejectExpired: false
bindAddress: 0.0.0.0
httpPort: 8080
clusterPort: 7100
config:
  node: {}
  mqtt: {}
  limits: {}
  auth: {}
  authJwt: {}
  authHttp: {}
  authPostgres: {}
  httpSso: {}
  socketio: {}
  storage: {}
  log:
    format: json
  telemetry: {}
  connectors: {}
  cluster: {}
http:
  tokenSecret:
    name: ""
    key: token
  denySidecars: false
  certificateSecret:
    name: ""
    caKey: ca.crt
connectors:
  definitions: ""
  prune: false
  secretName: ""
service:
  type: ClusterIP
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: Cluster
ingress:
  enabled: false
  className: ""
  annotations: {}
  host: ""
  tlsSecretName: ""
gateway:
  ws:
    parentRefs: []
    hostnames: []
    requestTimeout: ""
  mqtt:
    parentRefs: []
  mqtts:
    parentRefs: []
persistence:
  storageClass: null
  size: 10Gi
  whenDeleted: Retain
  whenScaled: Retain
resources:
  requests:
    cpu: 500m
    memory: 256Mi
  limits:
    memory: 2Gi
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
spread:
  hosts: ScheduleAnyway
  zones: ScheduleAnyway
shutdown:
  preStopSeconds: 5
  graceSeconds: 20
  leaveSeconds: 240
  quorumSeconds: null
  terminationGraceSeconds: 300
startupSeconds: 300
networkPolicy:
  enabled: true
  clients: []
  http: []
  extraIngress: []
  egress: null
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
serviceAccount:
  create: true
  name: ""
  annotations: {}
  readsStatefulSet: true
  readsNodes: false
test:
  userSecret: ""
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
