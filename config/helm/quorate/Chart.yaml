apiVersion: v2
name: quorate
description: One party's replica of a Quorate cluster, a key-value store that tolerates Byzantine faults
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.29.0-0"
keywords: [bft, consensus, etcd, key-value]
