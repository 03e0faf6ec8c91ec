apiVersion: v2
name: zwerm
description: A highly available, clustered MQTT broker
type: application
version: 0.7.0
# The zwerm version, which is also the default image tag.
appVersion: "0.7.0"
# The image has no shell, so preStop uses the sleep action, which is enabled by default since Kubernetes 1.30.
kubeVersion: ">=1.30.0-0"
keywords: [mqtt, broker, iot, raft]
