// Package simbug injects known bugs, to prove that the tests can detect them.
//
// Each bug is a mistake that Muster or another coordination store has made or could make. It is a
// single statement at the place where the mistake would occur:
//
//	if simbug.On(simbug.SkipSync) { return nil }
//
// Such a statement is called a hook. It has no else branch, and its condition begins with the call
// of On, so deleting the statement leaves the plain product code. A test enforces this form.
//
// Without the build tag simbugs, On is constant false and the compiler removes the hooks, so
// released binaries contain none. With the tag, one bug at a time can be enabled. core/simtest must
// detect each bug in [Simulated] within a given number of seeds (core/simtest/mutants_test.go).
// Model tests (internal/testutil/modeltest) must detect the bugs that they list.
package simbug

// A Bug is the name of a known bug.
type Bug string

// Bugs that the simulator finds. Numbers refer to etcd issues and pull requests.
const (
	// Bugs in durability.

	SkipSync Bug = "skip-sync" // the log acknowledges writes without syncing
	// a follower acknowledges entries before they are durable (14370, ZOOKEEPER-4646)
	AckBeforeDurable Bug = "ack-before-durable"
	ForgetVote       Bug = "forget-vote" // term and vote are not persisted
	// a new log segment's name is not made durable (6368)
	SkipDirSync Bug = "skip-dir-sync"
	// the old log is kept after a crash between installing a checkpoint and resetting the log
	LogNotReset Bug = "log-not-reset"
	// log entries that the older checkpoint needs are deleted
	ReleaseTooMuch  Bug = "release-too-much"
	RotInCheckpoint Bug = "rot-in-checkpoint" // a checkpoint's digest is not verified
	// a log segment's end is not synced before the next one begins
	SegmentUnsynced Bug = "segment-unsynced"
	// a checkpoint is renamed before its last chunk is synced
	CheckpointUnsynced Bug = "checkpoint-unsynced"
	// a possibly unsynced log tail is treated as durable at startup
	TailUnsynced      Bug = "tail-unsynced"
	OneCheckpoint     Bug = "one-checkpoint"     // no older checkpoint is kept as a fallback
	InstallUnverified Bug = "install-unverified" // a checkpoint from the leader is not verified
	// the file that counts a member's starts is not synced, so command IDs are reused
	StartsForgotten Bug = "starts-forgotten"
	RotInLog        Bug = "rot-in-log" // a log batch's checksum is not verified

	// Bugs in acknowledging writes.

	AckBeforeCommit Bug = "ack-before-commit" // the leader responds as soon as it has proposed
	// a command is reported as rejected although it may have been appended to a log
	TellRefused      Bug = "tell-refused"
	RefuseInHandOver Bug = "refuse-in-hand-over" // writes are rejected during a leadership transfer
	// a duplicate of a forwarded batch is proposed again
	ForwardTwice Bug = "forward-twice"
	// a batch whose log entry was overwritten is reported as applied
	ReplacedAcked Bug = "replaced-acked"
	// a batch is proposed again as soon as the term has changed, and applied twice
	ResendUnproven Bug = "resend-unproven"
	// a batch that an installed checkpoint contains is proposed again
	ResendCovered Bug = "resend-covered"
	// a lost batch is proposed again after the member's newer ones
	ResendLate Bug = "resend-late"
	// a leader accepts a batch that was forwarded in an earlier term
	AcceptStaleTerm Bug = "accept-stale-term"

	// Bugs in reads.

	NoReadBarrier Bug = "no-read-barrier" // a linearizable read skips the read barrier
	// a sole voter confirms reads before the first entry of its term is committed
	ReadBeforeTerm Bug = "read-before-term"
	// a late response to an abandoned read index request is used to confirm the next batch of reads
	// (20418)
	OldReadIndex Bug = "old-read-index"
	ReusedReadID Bug = "reused-read-id" // the IDs of read index requests are reused
	// a member serves local reads before it has caught up after starting
	ServeEarly   Bug = "serve-early"
	RestoreEarly Bug = "restore-early" // a checkpoint counts as applied before it is loaded
	// a deposed leader answers a follower that names the term which it led
	PairDeposed Bug = "pair-deposed"
	// the leader and one follower count as a quorum of five voters
	PairOfFive Bug = "pair-of-five"
	// during a change of members, the leader and any member count as a quorum, such as a learner
	// whose promotion is not committed
	PairWhileChanging Bug = "pair-while-changing"

	// Bugs in membership changes.

	LearnerVotes   Bug = "learner-votes"   // a learner is added to raft as a voter
	LearnerReads   Bug = "learner-reads"   // a learner skips the read barrier
	PromoteUnready Bug = "promote-unready" // a learner is promoted before it has caught up
	PromotionLost  Bug = "promotion-lost"  // a learner's promotion is not persisted (19563)
	KeepsVote      Bug = "keeps-vote"      // a removal is not applied to raft
	// a removed member is treated as unknown, even by itself
	RemovedStays     Bug = "removed-stays"
	RemovedForgotten Bug = "removed-forgotten" // removed IDs are missing from checkpoints
	IDReuse          Bug = "id-reuse"          // a removed ID can be added again
	// The leader applies a membership change as soon as it proposes the change.
	ChangeAtProposal Bug = "change-at-proposal"
	// a membership change is acknowledged as soon as it has been proposed
	ChangeAckEarly Bug = "change-ack-early"
	// a membership change is acknowledged while the remaining members could still forget that it
	// was committed
	ChangeUnconfirmed Bug = "change-unconfirmed"
	// A membership change is proposed but reported as rejected.
	ChangeToldRefused Bug = "change-told-refused"
	// a duplicate of a forwarded membership change is proposed again
	ChangeTwice Bug = "change-twice"
	// a second membership change is proposed while one is pending
	SecondChange Bug = "second-change"
	// a leader proposes a membership change before it has applied its term's first entry
	ChangeBeforeTerm Bug = "change-before-term"
	// the commit index is not persisted with the entries, so a member campaigns before it has
	// applied all committed membership changes
	ForgetCommit  Bug = "forget-commit"
	RefusedCounts Bug = "refused-counts" // a rejected membership change is still applied to raft
	// membership changes after a checkpoint are applied to the older configuration from before that
	// checkpoint
	ConfStale Bug = "conf-stale"
	// raft reapplies membership changes that an installed checkpoint already contains
	ChangeFromPast Bug = "change-from-past"
	// peer URL changes in the log are ignored until they are applied
	MoveUnseen Bug = "move-unseen"
	// member names that are in the log but not yet applied are not reported to a joining member
	VouchEarly Bug = "vouch-early"
	// a joining member uses its member ID although no majority of the voters has confirmed the ID
	JoinUnvouched Bug = "join-unvouched"
	// a linearizable read is served before its read index is applied
	ReadUnapplied Bug = "read-unapplied"
	// leases keep expiring while the leader cannot process renewals
	ClockRunsOn Bug = "clock-runs-on"
	// Two hosts can claim the same member ID, one after the other.
	ClaimForgotten Bug = "claim-forgotten"
	// an initial member that never published its name bootstraps again, although its peers have
	// already been in contact with it
	MetForgotten Bug = "met-forgotten"
	// a member with a reverted disk helps to elect a leader that lacks committed entries
	NoVoteFloor Bug = "no-vote-floor"
	// a member that bootstrapped alone ignores probes from an older cluster
	FoundAgain Bug = "found-again"
	// a bootstrap is aborted because some members have not started yet and a previous cluster still
	// responds at their URLs
	OlderStops Bug = "older-stops"
	// after a removal leaves one member, that member serves reads before it has applied the writes
	// that the removed member acknowledged
	SoloEarly Bug = "solo-early"

	// Bugs in the state machine.

	// a checkpoint's index is one too high, so an entry is skipped (13766)
	IndexAhead Bug = "index-ahead"
	// a checkpoint's index is one too low, so an entry is applied twice (14685)
	IndexBehind Bug = "index-behind"
	// compaction drops a delete event at the compacted revision itself (18089, 19179)
	DropTombstone Bug = "drop-tombstone"
	RevisionFalls Bug = "revision-falls" // the revision is lower after a restart (17780)
	// whether a txn's read fails as compacted depends on how far the member's own compaction has
	// got (18667)
	TxnRangeLocal Bug = "txn-range-local"
	// compaction frees versions that are visible at the compacted revision
	CompactTooFar Bug = "compact-too-far"
	CompactTwice  Bug = "compact-twice" // compacting an already compacted revision succeeds
	AlarmsLost    Bug = "alarms-lost"   // alarms are missing from checkpoints
	QuotasLost    Bug = "quotas-lost"   // a checkpoint's prefix quotas are not read
	// a quota counts the bytes that a txn puts, but not the bytes that it deletes
	QuotaGross   Bug = "quota-gross"
	SettingsLost Bug = "settings-lost" // a checkpoint's settings are not read
	// a put attaches its key to a lease that no longer exists
	PutWithoutLease Bug = "put-without-lease"
	// the feature level is raised without waiting for unreachable members
	LevelUnheard     Bug = "level-unheard"
	LeaseKeyOutlives Bug = "lease-key-outlives" // a key outlives its lease (ZOOKEEPER-2355)
	// a key that was detached from a lease is still deleted when the lease ends
	LeaseKeysStay Bug = "lease-keys-stay"
	// permissions are not rebuilt from roles after loading a checkpoint (14571)
	AccessForgotten Bug = "access-forgotten"

	// Bugs in watches.

	CatchUpGap Bug = "catch-up-gap" // catch-up begins one revision late
	// events between the end of catch-up and live delivery are lost
	JoinGap Bug = "join-gap"
	// the first revision that overflows a watcher's buffer is lost (17529)
	OverflowGap Bug = "overflow-gap"
	// after a checkpoint is installed, watchers receive old events a second time (15271)
	ReplayOld Bug = "replay-old"
	// a watcher of a future revision receives earlier events (20221)
	FutureGetsOld Bug = "future-gets-old"
	// progress is reported while events are undelivered (15220)
	ProgressAhead Bug = "progress-ahead"
	// In a replayed past event, prev_kv holds the new value instead of the old one.
	PrevIsNew   Bug = "prev-is-new"
	AfterCancel Bug = "after-cancel" // a cancelled watcher keeps receiving events
	// a watcher is cancelled for a compaction that did not happen
	CancelEarly Bug = "cancel-early"

	// Bugs in leases. A suspect lease is one that is kept past its TTL because many expired at
	// once.

	// a renewal succeeds although the lease's expiry is already in the log (20590)
	RenewExpiring    Bug = "renew-expiring"
	RenewUnconfirmed Bug = "renew-unconfirmed" // a deposed leader keeps renewing leases
	// a deposed leader keeps expiring leases by forwarding expiries to the new leader (15247)
	OldLeaderExpires Bug = "old-leader-expires"
	// a renewed lease gets its old remaining TTL after a leader change
	RenewKeepsNote   Bug = "renew-keeps-note"
	RemainingLost    Bug = "remaining-lost"     // remaining TTLs are missing from checkpoints
	ExpiryDropped    Bug = "expiry-dropped"     // an expiry that raft dropped is not retried
	NoExtension      Bug = "no-extension"       // a new leader gives leases only half their TTL
	ExpireLate       Bug = "expire-late"        // leases expire twenty seconds late
	LeadsWithoutDisk Bug = "leads-without-disk" // a leader with a stalled disk does not step down
	// a lease expires while its renewal waits for the state machine
	ExpireUnheard Bug = "expire-unheard"
	AskOnce       Bug = "ask-once" // a renewal that was lost in transit is not resent
	// a lease is kept as suspect although lock keys are attached to it
	KeepsLocks Bug = "keeps-locks"
	// the suspect state of leases is missing from checkpoints
	SuspectForgotten Bug = "suspect-forgotten"
	// a suspect lease is renewed without clearing its suspect state
	RenewSuspect Bug = "renew-suspect"
)

// Bugs that model tests find.
const (
	// a lease that is no longer suspect keeps its suspect deadline
	TrustUntimed Bug = "trust-untimed"
	// a leader that was deposed while clearing a lease's suspect state never clears the suspect
	// state of any lease again
	TrustStuck Bug = "trust-stuck"
	// a leader with a stalled disk transfers leadership to an unreachable member
	AbsentLeads    Bug = "absent-leads"
	OldPassword    Bug = "old-password"    // a password that was once valid stays valid
	OldToken       Bug = "old-token"       // a token stays valid after a password change
	WatchUnrevoked Bug = "watch-unrevoked" // a watch continues after its permission is revoked
	// an open stream survives a password change or the re-creation of its user
	StreamUnproven Bug = "stream-unproven"
	// A v2 write revokes the lease that a v3 client had attached to the key.
	EndsForeignLease Bug = "ends-foreign-lease"
	// a query for several tags matches instances that have only one of them
	AnyTag Bug = "any-tag"
	// watchers are not notified when a service's last instance is removed
	LastUntold Bug = "last-untold"
	// a resumed watcher misses the changes made while it was disconnected
	ResumedAsNew Bug = "resumed-as-new"
	// a service's ETag does not change when an instance is removed
	RemovalUnmoved Bug = "removal-unmoved"
	// a host's instances stay drained after the drain has ended
	HostStaysDrained Bug = "host-stays-drained"
	// an instance that is registered again without a health status keeps its previous status
	OldHealthStays Bug = "old-health-stays"
	// instances stay marked as suspect after their lease has been renewed
	SuspectForGood Bug = "suspect-for-good"
	// a cached negative DNS answer is still served after the name is created
	DenialStands Bug = "denial-stands"
	// a cached negative answer survives the creation of the namespace
	NamespaceDenied Bug = "namespace-denied"
	// A cached DNS answer is still served after the service is gone.
	LastAnswerStands Bug = "last-answer-stands"
	// an item whose consumers keep dying is redelivered forever
	NeverDead Bug = "never-dead"
	LateAck   Bug = "late-ack" // an ack succeeds after the item was released
	// an item that was released with a delay can be claimed immediately
	BackAtOnce Bug = "back-at-once"
	// a replayed dead letter keeps its old attempt count
	ReplayedWorn Bug = "replayed-worn"
	DedupShort   Bug = "dedup-short" // the deduplication window ends after 30 seconds
	// a lagging subscriber is not notified of trimmed messages
	GapUntold Bug = "gap-untold"
	// a subscriber that resumes within a batch misses the rest of it
	CursorCutsBatch Bug = "cursor-cuts-batch"
)

// Simulated returns the bugs that the simulator must find.
func Simulated() []Bug {
	return []Bug{
		SkipSync, AckBeforeDurable, ForgetVote, SkipDirSync, LogNotReset, ReleaseTooMuch,
		RotInCheckpoint, RotInLog, SegmentUnsynced, TailUnsynced, OneCheckpoint, CheckpointUnsynced, InstallUnverified, StartsForgotten,
		AckBeforeCommit, TellRefused, ReplacedAcked, ForwardTwice, RefuseInHandOver,
		ResendUnproven, ResendCovered, ResendLate, AcceptStaleTerm,
		NoReadBarrier, ReadUnapplied, ClockRunsOn, ReadBeforeTerm, OldReadIndex, ReusedReadID, ServeEarly, RestoreEarly,
		LearnerVotes, LearnerReads, PromoteUnready, PromotionLost, KeepsVote, RemovedStays, RemovedForgotten, IDReuse,
		ChangeAtProposal, ChangeAckEarly, ChangeUnconfirmed, ChangeToldRefused, ChangeTwice, SecondChange, ChangeBeforeTerm,
		ForgetCommit, RefusedCounts, ConfStale, ChangeFromPast, JoinUnvouched, VouchEarly, MoveUnseen, ClaimForgotten, MetForgotten, FoundAgain, OlderStops, SoloEarly,
		NoVoteFloor, PairDeposed, PairOfFive, PairWhileChanging,
		IndexAhead, IndexBehind, DropTombstone, RevisionFalls, TxnRangeLocal, CompactTooFar, CompactTwice, AlarmsLost, SettingsLost, PutWithoutLease,
		LevelUnheard, LeaseKeyOutlives, LeaseKeysStay, AccessForgotten, QuotasLost, QuotaGross,
		CatchUpGap, JoinGap, OverflowGap, ReplayOld, FutureGetsOld, ProgressAhead, PrevIsNew, AfterCancel, CancelEarly,
		RenewExpiring, RenewUnconfirmed, OldLeaderExpires, RenewKeepsNote, RemainingLost, ExpiryDropped, NoExtension, ExpireLate,
		LeadsWithoutDisk, ExpireUnheard, AskOnce, KeepsLocks, SuspectForgotten, RenewSuspect, TrustUntimed,
	}
}
