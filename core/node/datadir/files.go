package datadir

import "strings"

// Names of the files and directories in a data directory. Each needs a row in the table below.
const (
	Lock        = "lock"        // held by the running process
	Starts      = "starts"      // start counter, which keeps IDs unique across restarts
	Log         = "log"         // written by core/wal
	Checkpoints = "checkpoints" // written by core/checkpoint; also holds the saved journals and authors
	Keyring     = "pki"         // written by core/issuer/keyring
	OldKeyring  = "pki.old-"    // followed by a time: a keyring that a new enrollment replaced
	History     = "history"     // written by core/history
	Logins      = "logins"      // digests of the valid login tokens

	// Restoring is a marker file that exists while a restore, import or recovery is in progress.
	// Without it, a member started meanwhile would bootstrap an empty cluster. A recovery describes
	// the member in the file; the others leave it empty. Renaming a finished directory into place
	// would not prevent that bootstrap, and is impossible for the root of a volume.
	Restoring = "restoring"
	// BeforeRecovery is a snapshot of the directory's state before a recovery.
	BeforeRecovery = "before-recovery.db"
	// EarlierRecovery is followed by a number and ".db": a BeforeRecovery that a later recovery has kept.
	EarlierRecovery = "before-recovery-"
	// Forced records whether --force-new-cluster has acted; see package recovery.
	Forced = "force-new-cluster"
	// OldCluster records that a restored member has seen its old cluster with a quorum, or replaces it.
	OldCluster = "old-cluster"

	// Bootstrapping is a marker file that exists from before an initial member's first checkpoint until
	// it has a log. Without it, a checkpoint without a log means that the log was lost.
	Bootstrapping = "bootstrapping"
	// Bootstrap is a marker file that exists if the member bootstrapped a single-member cluster. If
	// the file is not empty, the bootstrap was a mistake, and the text says which other cluster the
	// member belongs to.
	Bootstrap = "founder"
	Claims    = "claims" // the hosts that have claimed the IDs of added members
	Joiner    = "joiner" // a joining member's random name; deleted once the member has a log
	// Namesake is a marker file that exists if a joining member was refused because a running member
	// has its name. It is deleted with Joiner.
	Namesake = "namesake"
	// Outdated is a marker file that exists if another member has shown this data to be an older copy.
	Outdated = "outdated"
	// ForeignDNS is a marker file that exists while the default DNS address is left to another program.
	ForeignDNS = "foreign-dns"
)

// An Action is what happens to a file when its directory is given to a new cluster.
type Action uint8

// The actions.
const (
	Keep   Action = iota
	Remove        // the file describes the old cluster, or is temporary
	Empty         // the directory gets new contents; it stays, because it may be a link or a volume
	Refuse        // the operation does not begin
)

// A Rule says what each operation does with a file. An import is a restore from etcd's data.
//
// A restore also refuses a directory that holds a member, and a recovery first saves the member's
// state as BeforeRecovery.
type Rule struct{ Recovery, Restore Action }

var rules = map[string]Rule{
	Lock:           {Keep, Keep},
	Starts:         {Keep, Keep},
	Keyring:        {Keep, Keep}, // the CA keys may have been imported first
	History:        {Keep, Keep},
	ForeignDNS:     {Keep, Keep},
	OldKeyring:     {Keep, Keep},
	Restoring:      {Keep, Keep},   // until all else is done
	BeforeRecovery: {Keep, Refuse}, // it may be the only copy of a cluster's data
	Forced:         {Keep, Keep},   // the flag may still be set
	OldCluster:     {Keep, Remove}, // a recovery does not stop the old cluster
	Log:            {Empty, Empty},
	Checkpoints:    {Empty, Empty},
	Bootstrap:      {Remove, Remove}, // the member would stop when an old member connected
	Bootstrapping:  {Remove, Remove},
	Claims:         {Remove, Remove},
	Joiner:         {Remove, Remove},
	Namesake:       {Remove, Remove},
	Outdated:       {Remove, Remove},
	Logins:         {Remove, Remove},
	"import.tmp":   {Remove, Remove}, // left by an interrupted import of release 0.4.0 or earlier
}

// RuleFor returns the rule for an entry of a data directory, and whether Muster writes that entry.
// Any other entry is the operator's. It must not prevent a recovery, but shows that a restore was
// given the wrong directory.
func RuleFor(name string) (r Rule, known bool) {
	if strings.HasPrefix(name, OldKeyring) {
		name = OldKeyring
	}
	if strings.HasPrefix(name, EarlierRecovery) {
		name = BeforeRecovery
	}
	if r, ok := rules[name]; ok {
		return r, true
	}
	if _, ok := rules[strings.TrimSuffix(name, ".tmp")]; ok { // left by an interrupted write
		return Rule{Remove, Remove}, true
	}
	return Rule{Keep, Refuse}, false
}
