// Package etcdrecipes runs etcd's queue and lock recipes as baselines for `muster bench queue` and
// `musterlab recipes`, Muster's lock under the same load, the serial loads of `musterlab compare`,
// and the clients of `musterlab compare-failover`. It contains only tests, because no Muster binary
// may link etcd's client. The Makefile's bench targets build the test binary, which those commands
// run through --etcd-recipes.
package etcdrecipes
