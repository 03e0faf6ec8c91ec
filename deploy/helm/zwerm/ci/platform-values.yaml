# A chosen user ID and load balancer, single sign-on, and authentication settings whose files are in an extra volume.
cluster:
  secretName: zwerm-cluster
podSecurityContext:
  runAsUser: 1000680000
  fsGroup: 1000680000
service:
  type: LoadBalancer
  loadBalancerClass: example.com/internal
extraEnv:
  - {name: SSL_CERT_FILE, value: /etc/zwerm/login/ca.crt}
extraVolumes:
  - {name: login, secret: {secretName: zwerm-login}}
extraVolumeMounts:
  - {name: login, mountPath: /etc/zwerm/login, readOnly: true}
config:
  httpSso:
    keys: https://127.0.0.1:8443/keys
    ca: /etc/zwerm/login/ca.crt
    issuer: https://127.0.0.1:8443
    audience: zwerm-dashboard
    read_groups: [engineering, "CN=support,O=plant"]
    admin_groups: platform
  authJwt:
    audience: mqtt
    secret_file: /etc/zwerm/login/secret
  authHttp:
    url: https://127.0.0.1:8443/login
    token_file: /etc/zwerm/login/token
    ca: /etc/zwerm/login/ca.crt
