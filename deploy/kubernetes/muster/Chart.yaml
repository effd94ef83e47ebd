apiVersion: v2
name: muster
description: etcd-compatible coordination store, service registry and DNS server
type: application
version: 0.5.0
appVersion: 0.9.0
home: https://github.com/musterhq/muster
kubeVersion: ">=1.25.0-0"
