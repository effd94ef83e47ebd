// Package etcdrecipes runs etcd's queue and lock recipes as baselines for `muster bench queue` and
// `musterlab recipes`, and Muster's lock under the same load. It contains only tests, because no
// Muster binary may link etcd's client.
// `make bench-recipes` builds the test binary, which those commands run through --etcd-recipes.
package etcdrecipes
