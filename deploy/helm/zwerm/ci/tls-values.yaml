# Only TLS, users and certificates.
replicas: 5
cluster:
  certificateSecret: zwerm-nodes
auth:
  usersSecret:
    name: mqtt-users
    key: passwd
listeners:
  mqtt:
    enabled: false
  mqtts:
    enabled: true
    maxConnections: 5000
  wss:
    enabled: true
    path: /
tls:
  secretName: mqtt-tls
  minVersion: "1.3"
  clients:
    caSecretName: mqtt-clients
    certificate: optional
    asUsername: true
    crl:
      secretName: mqtt-clients
http:
  tokenSecret:
    name: mqtt-token
  certificateSecret:
    name: mqtt-https
connectors:
  definitions: |
    [[connector]]
    name = "copy"
    type = "republish"
    from = ["plant/#"]
    topic = "copy/{topic}"
serviceMonitor:
  enabled: true
config:
  telemetry:
    otlp: https://collector.monitoring:4317
spread:
  hosts: DoNotSchedule
