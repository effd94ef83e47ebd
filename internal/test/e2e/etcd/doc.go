// Package etcd tests Muster in etcd's place: with etcd's client, etcdctl, flags and data, directly
// and through an agent.
package etcd
