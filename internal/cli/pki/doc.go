// Package pki is `muster pki`: authorities and certificates for a cluster, made in a
// minute. The making is core/pki's; here are the commands and which file is for what.
//
// A folder has two authorities: one for whatever clients see and show, one for members among
// themselves, so that no client's certificate opens a peer port. Each member and each client
// gets a folder of its own that is copied to its host as a whole; the
// authorities' keys stay behind.
package pki
