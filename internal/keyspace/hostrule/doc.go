// Package hostrule defines what an enrolled agent, which is called a host here, may read and write.
//
// A host reads the registry, the replicas of other data centres, the stored DNS records and its own
// host record. Below the closed prefixes, no role lets it write. It may write only these single
// keys there:
//
//	/muster/hosts/NODE, /muster/v1/node/NODE   its own records
//	/muster/v1/inst/NS/SVC/ID                  if the stored and the new record name it as their node
//	/muster/v1/health/NS/SVC/ID                if the instance is its own
//	/muster/v1/held/NS/SVC/ID/LEASE            likewise
//	/muster/v1/ovr-node/NODE                   its own maintenance, unless an operator set the key
//	/muster/v1/note-node/NODE                  the note on the end of that maintenance
//
// The service must be one that the host's token allows, unless the host deletes a key of its own
// existing instance. Except for the host's own two records, each put needs a lease and a value.
// Nothing else that a host writes therefore outlives its leases, and the rules need not predict what
// a put would inherit from the stored key.
//
// The ID of a host's lease contains the number of its identity, so the lease has an owner even
// while it has no keys.
//
// Members apply these rules to the replicated log from feature level 3 on. Changing a rule changes
// the result of old log entries, and therefore needs a new feature level.
package hostrule
