apiVersion: v2
name: muster
description: etcd-compatible coordination store, service registry and DNS server
type: application
version: 0.6.0
appVersion: 0.10.0
home: https://github.com/musterhq/muster
kubeVersion: ">=1.25.0-0"
