// Package pki implements `muster pki`, which creates the CAs and certificates of a cluster.
// core/pki does the cryptography; this package defines the commands and the file layout.
//
// A PKI directory has two CAs, one for client traffic and one for peer traffic, so that a client
// certificate cannot be used on a peer port. Each member and client gets its own subdirectory, to
// be copied to its host. The CA keys stay in the parent directory.
package pki
