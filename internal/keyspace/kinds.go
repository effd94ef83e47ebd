package keyspace

import "bytes"

// The prefixes of the keys. Each ends in a slash. [Kinds] says what they hold.
const (
	Root = "/muster/"

	Registry      = Root + "v1/"
	Instances     = Registry + "inst/"
	Health        = Registry + "health/"
	Held          = Registry + "held/"
	Suspects      = Registry + "suspect/"
	Kept          = Registry + "kept/"
	Drains        = Registry + "drain/"
	Passed        = Registry + "passed/"
	Services      = Registry + "svc/"
	Overrides     = Registry + "ovr/"
	NodeOverrides = Registry + "ovr-node/"
	Notes         = Registry + "note/"
	NodeNotes     = Registry + "note-node/"
	Addresses     = Registry + "node/"
	DataCentre    = Registry + "dc/"

	Hosts    = Root + "hosts/"
	Vanished = Root + "vanished/"
	Replicas = Root + "far/"
	Links    = Root + "link/"

	Backups       = Root + "backup/"
	BackupRecords = Backups + "archives/"
	BackupLocks   = Backups + "lock/"

	ConsulFlags    = Root + "consul/flags/"
	ConsulLocks    = Root + "consul/locks/"
	ConsulSessions = Root + "consul/sessions/"

	// DNSRecords is where programs that know the SkyDNS format expect the records.
	DNSRecords = "/skydns/"
	// WaiterMarks has no leading slash, so that grants on / or /muster/ do not reveal the names of
	// locks.
	WaiterMarks = "_muster/waiting/v1/"
)

// Auditors is a key that is never stored. The permission to read exactly this key marks an auditor's role.
const Auditors = "_muster/auditor/v1"

// A Kind describes one kind of key.
type Kind struct {
	Prefix string
	// Path is the form of the rest of the key, Contents says what the key holds, and Writer says who
	// normally writes it. These three are only documentation.
	Path, Contents, Writer string

	// Host says which of these keys an enrolled agent may write. Other users need a role.
	Host HostRule
	// Class is the reserve class of a put. If OverwriteOnly is set, a put that creates the key is an
	// ordinary write.
	Class         Class
	OverwriteOnly bool
	// Swept is set if the leader's sweep may write the key with ClassRecord; see [IsRecord].
	Swept bool
	// OfInstance is set if the path begins with the NS/SVC/ID of an instance. Such a key may exceed a
	// prefix quota only while the instance exists.
	OfInstance bool

	shape shape
}

// A shape limits a kind to some of the paths below its prefix. It is not a function, because the
// compiler would then move every key that is looked up to the heap.
type shape uint8

const (
	anyPath       shape = iota
	replicaCursor       // X/cursor
	linkCursor          // X/X/X/cursor
	linkLock            // X/X/…/lock/X
)

func (s shape) matches(path []byte) bool {
	if s == anyPath {
		return true
	}
	slashes, last := bytes.Count(path, []byte("/")), bytes.LastIndexByte(path, '/')
	switch s {
	case replicaCursor:
		return slashes == 1 && string(path[last:]) == "/cursor"
	case linkCursor:
		return slashes == 3 && string(path[last:]) == "/cursor"
	}
	return slashes >= 3 && bytes.HasSuffix(path[:last], []byte("/lock"))
}

// A HostRule says which keys of a kind an enrolled agent may write. Except for HostByRole, the
// agent's roles make no difference.
type HostRule uint8

const (
	// HostByRole allows the keys that the agent's roles grant.
	HostByRole HostRule = iota
	// HostNever allows no key.
	HostNever
	// HostOwnRecord allows the key of the agent's node.
	HostOwnRecord
	// HostOwnInstance allows an instance if the stored and the new record name the agent's node.
	HostOwnInstance
	// HostOwnDependent allows the keys that belong to the agent's instances.
	HostOwnDependent
	// HostOwnOverride allows the key of the agent's node, unless an operator has set it.
	HostOwnOverride
	// HostOwnNote allows the key of the agent's node. Unlike with HostOwnRecord, it needs a lease.
	HostOwnNote
)

// Kinds lists every kind of key. A key has the first kind that matches it, and the most frequently
// written kinds come first. The table must not be modified.
var Kinds = [...]Kind{
	{
		Prefix: Health, Path: "NS/SERVICE/ID", Writer: "registrars",
		Contents: "An instance's health, on the instance's lease. It is written only when it changes.",
		Host:     HostOwnDependent, Class: ClassStatus, OfInstance: true,
	},
	{
		Prefix: Instances, Path: "NS/SERVICE/ID", Writer: "registrars",
		Contents: "An instance of a service, on its registrar's lease.",
		Host:     HostOwnInstance, Class: ClassStatus, OverwriteOnly: true,
	},
	{
		Prefix: Held, Path: "NS/SERVICE/ID/LEASE", Writer: "registrars",
		Contents: "A marker that shows which lease holds an instance.",
		Host:     HostOwnDependent, Class: ClassStatus, OfInstance: true,
	},
	{
		Prefix: Suspects, Path: "LEASE", Writer: "members",
		Contents: "A marker on a lease whose holder has gone silent.",
		Host:     HostNever,
	},
	{
		Prefix: Kept, Path: "NS/SERVICE/ID", Writer: "the leader",
		Contents: "A silent agent's expired instance, which may get traffic while it accepts connections.",
		Host:     HostNever,
	},
	{
		Prefix: Drains, Path: "NS/SERVICE", Writer: "the leader",
		Contents: "The drained instances of a service that has a minimum or a failover list.",
		Host:     HostNever,
	},
	{
		Prefix: Passed, Path: "NS/SERVICE", Writer: "the leader",
		Contents: "The fingerprints of the checks with which a service last passed.",
		Host:     HostNever,
	},
	{
		Prefix: Services, Path: "NS/SERVICE", Writer: "operators",
		Contents: "A service's policy.",
		Host:     HostNever,
	},
	{
		Prefix: Overrides, Path: "NS/SERVICE/ID", Writer: "operators",
		Contents: "An instance's drain, maintenance or weight. Its lease limits how long it lasts.",
		Host:     HostNever, Class: ClassOperator, OfInstance: true,
	},
	{
		Prefix: NodeOverrides, Path: "NODE", Writer: "operators, agents",
		Contents: "An override for all instances on a host. A draining agent sets one while there is no other.",
		Host:     HostOwnOverride, Class: ClassOperator,
	},
	{
		Prefix: Notes, Path: "NS/SERVICE/ID", Writer: "operators",
		Contents: "Who removed an instance or its override. It is kept for 30 days.",
		Host:     HostNever, Class: ClassOperator, OfInstance: true,
	},
	{
		Prefix: NodeNotes, Path: "NODE", Writer: "operators, agents",
		Contents: "Who removed a host's override. It is kept for 30 days.",
		Host:     HostOwnNote, Class: ClassOperator,
	},
	{
		Prefix: Addresses, Path: "NODE", Writer: "agents, the leader",
		Contents: "A host's address and details.",
		Host:     HostOwnRecord, Swept: true,
	},
	{
		Prefix: DataCentre, Path: "…", Writer: "operators",
		Contents: "This data centre's `name` and its random `id`.",
		Host:     HostNever,
	},
	{
		Prefix: Registry, Path: "…", Writer: "later releases",
		Contents: "Any other key of the registry. Readers ignore it.",
		Host:     HostNever,
	},
	{
		// An overwrite has a class because an outdated record would confuse a lost host with one that
		// has left.
		Prefix: Hosts, Path: "NODE", Writer: "agents, the leader",
		Contents: "A host's release, services and problems, and whether it is lost or has left.",
		Host:     HostOwnRecord, Class: ClassStatus, OverwriteOnly: true, Swept: true,
	},
	{
		Prefix: Vanished, Path: "NS/SERVICE", Writer: "the leader",
		Contents: "A service that has lost its last instance, or has been down for 30 s.",
		Host:     HostNever, Swept: true,
	},
	{
		Prefix: Replicas, Path: "DC/cursor", Writer: "links", shape: replicaCursor,
		Contents: "How far the replica of another data centre's registry has got.",
		Host:     HostNever, Class: ClassStatus, OverwriteOnly: true,
	},
	{
		Prefix: Replicas, Path: "DC/v1/…", Writer: "links",
		Contents: "The replica of another data centre's registry.",
		Host:     HostNever,
	},
	{
		Prefix: Links, Path: "DC/…/lock/…", Writer: "links", shape: linkLock,
		Contents: "The lock that chooses the process that runs a link.",
		Host:     HostNever, Class: ClassStatus,
	},
	{
		Prefix: Links, Path: "DC/keys/DEST/cursor", Writer: "links", shape: linkCursor,
		Contents: "How far a replica of plain keys has got.",
		Host:     HostNever, Class: ClassStatus, OverwriteOnly: true,
	},
	{
		Prefix: Links, Path: "DC/…/accept", Writer: "operators",
		Contents: "An operator's acceptance of the source cluster's data.",
		Host:     HostNever,
	},
	{
		Prefix: ConsulLocks, Path: "KEY", Writer: "whoever may write KEY, the leader",
		Contents: "The holder, lock index and lock delay of a key in Consul's API.",
	},
	{
		Prefix: ConsulFlags, Path: "KEY", Writer: "whoever may write KEY",
		Contents: "The flags of a key in Consul's API.",
	},
	{
		Prefix: ConsulSessions, Path: "ID", Writer: "the session's user, the leader",
		Contents: "A Consul session. Its ID begins with a hash of its user's name.",
	},
	{
		Prefix: BackupRecords, Path: "ID", Writer: "backup processes",
		Contents: "The state of a backup archive.",
	},
	{
		Prefix: BackupLocks, Path: "ID/…", Writer: "backup processes",
		Contents: "The lock that chooses an archive's backup process.",
	},
}

// ordinary is the kind of the keys that are not in the table.
var ordinary Kind

// kindOf returns the kind of a key and the part of the key that follows the kind's prefix. It does
// not allocate, and makes one comparison for a key outside Root.
func kindOf(key []byte) (k *Kind, path []byte) {
	if !hasPrefix(key, Root) {
		return &ordinary, key
	}
	for i := range Kinds {
		k := &Kinds[i]
		if hasPrefix(key, k.Prefix) && k.shape.matches(key[len(k.Prefix):]) {
			return k, key[len(k.Prefix):]
		}
	}
	return &ordinary, key
}

func hasPrefix(key []byte, prefix string) bool {
	return len(key) >= len(prefix) && string(key[:len(prefix)]) == prefix
}

// instance returns the NS/SVC/ID in the path of an instance, or of a key that belongs to one.
func (k *Kind) instance(path []byte) []byte {
	if k.Prefix == Held { // the path ends with a lease ID
		return path[:max(0, bytes.LastIndexByte(path, '/'))]
	}
	return path
}
