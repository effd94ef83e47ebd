// Package profile stores an enrolled identity in a directory, and keeps its certificate valid.
//
// # Files
//
//	profile.json   the name, endpoints, certificate and CAs, with a format version
//	client.key     the private key
//	client.crt     a copy of the certificate, for other programs
//	ca.crt         a copy of the CAs, for other programs
//	pending.key    the key of an enrollment that has not finished
//
// Replacing profile.json commits a change. The copies are written afterwards, and [Open] repairs
// them after a crash. A new key is saved as pending.key before the cluster learns of it, and is
// renamed after the commit. The key that belongs to a profile is whichever matches its certificate.
//
// Several processes may share a profile. Writers lock the directory, and readers need no lock. A
// process that cannot write keeps its renewed certificate in memory.
package profile
