// Package pki implements `muster pki`, which creates the CAs and certificates of a cluster.
// core/pki does the cryptography; this package defines the commands and the file layout.
//
// A PKI directory has two CAs, one for client traffic and one for peer traffic, so that a client
// certificate cannot be used on a peer port. Each member and client gets its own subdirectory, to
// be copied to its host. The CA keys stay in the parent directory, as does a copy of every issued
// certificate, so that a lost one can be revoked.
//
// The subcommands for a cluster that issues its own certificates are defined in package ctl.
package pki
