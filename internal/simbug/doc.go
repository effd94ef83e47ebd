// Package simbug switches known bugs on, by name, in a build of their own.
//
// A checker that has never caught anything proves nothing. So the mistakes that
// coordination stores have made, and some of our own, stand as
// one statement each where they were, or would have been, made:
//
//	if simbug.On(simbug.SkipSync) { return nil }
//
// A hook is an if statement without else whose condition begins with the call, so deleting the
// statement leaves the plain product code. A test enforces this form.
//
// Without the build tag simbugs On is a constant false, and the compiler drops
// those lines: the shipped binary holds none of them. With it they are switched on one
// at a time. core/simtest must notice each of [Simulated] within a stated number of
// seeds (core/simtest/mutants_test.go), the models each that their tests name (internal/testutil/modeltest).
package simbug

// Bug is the name of one.
type Bug string

// The bugs there are. Where a number stands, it is etcd's issue or pull request.
const (
	// Durability.
	SkipSync           Bug = "skip-sync"           // the log answers without syncing
	AckBeforeDurable   Bug = "ack-before-durable"  // a follower acknowledges entries that are not on its disk (14370, ZOOKEEPER-4646)
	ForgetVote         Bug = "forget-vote"         // term and vote are not written down
	SkipDirSync        Bug = "skip-dir-sync"       // a new log segment's name is not made durable (6368)
	LogNotReset        Bug = "log-not-reset"       // after a crash between installing a checkpoint and resetting the log, the old log stands
	ReleaseTooMuch     Bug = "release-too-much"    // log is released that the older checkpoint needs
	RotInCheckpoint    Bug = "rot-in-checkpoint"   // a checkpoint's digest is not verified
	SegmentUnsynced    Bug = "segment-unsynced"    // a log segment's end is not synced before the next one begins
	CheckpointUnsynced Bug = "checkpoint-unsynced" // a checkpoint gets its name before its last piece is synced
	TailUnsynced       Bug = "tail-unsynced"       // what a start finds at the log's end, and nobody knows to be durable, is taken for it
	OneCheckpoint      Bug = "one-checkpoint"      // there is none to fall back on when the newest is damaged
	InstallUnverified  Bug = "install-unverified"  // a checkpoint from a leader is taken as it came
	StartsForgotten    Bug = "starts-forgotten"    // the start counter is not made durable: command ids are given out twice
	RotInLog           Bug = "rot-in-log"          // a log batch's checksum is not verified

	// Acknowledgement.
	AckBeforeCommit  Bug = "ack-before-commit"   // a leader answers when it has proposed
	TellRefused      Bug = "tell-refused"        // what may be in a log is reported as never taken
	RefuseInHandOver Bug = "refuse-in-hand-over" // writes are refused while leadership is handed over
	ForwardTwice     Bug = "forward-twice"       // a copy of a forwarded batch is proposed again
	ReplacedAcked    Bug = "replaced-acked"      // a batch whose place in the log was taken is reported as done

	// Reads.
	NoReadBarrier  Bug = "no-read-barrier"  // a linearizable read asks nobody
	ReadBeforeTerm Bug = "read-before-term" // a lone leader confirms reads before its term's first entry
	OldReadIndex   Bug = "old-read-index"   // an answer to a question given up confirms the next batch (20418)
	ReusedReadID   Bug = "reused-read-id"   // ids of read batches begin anew with each process
	ServeEarly     Bug = "serve-early"      // a member answers from its own state before it has caught up since its start
	RestoreEarly   Bug = "restore-early"    // a checkpoint counts as applied before it is loaded

	// Membership.
	LearnerVotes      Bug = "learner-votes"       // raft is told that a learner is a voter
	LearnerReads      Bug = "learner-reads"       // a learner asks nobody before a linearizable read
	PromoteUnready    Bug = "promote-unready"     // a learner is promoted that has not caught up
	PromotionLost     Bug = "promotion-lost"      // a promoted learner's vote is not written down (19563)
	KeepsVote         Bug = "keeps-vote"          // raft is not told of a removal
	RemovedStays      Bug = "removed-stays"       // a removed member is taken for a stranger, by itself, too
	RemovedForgotten  Bug = "removed-forgotten"   // removed ids are missing from checkpoints
	IDReuse           Bug = "id-reuse"            // a removed id may be added again
	ChangeAtProposal  Bug = "change-at-proposal"  // a leader goes by a change when it has proposed it
	ChangeAckEarly    Bug = "change-ack-early"    // a change is acknowledged when it has been proposed
	ChangeUnconfirmed Bug = "change-unconfirmed"  // a change is acknowledged although those who are left may forget that it is committed
	ChangeToldRefused Bug = "change-told-refused" // a change is proposed and reported as refused
	ChangeTwice       Bug = "change-twice"        // a copy of a forwarded change is proposed again
	SecondChange      Bug = "second-change"       // a second change is proposed while one is under way
	ChangeBeforeTerm  Bug = "change-before-term"  // a leader proposes a change before it has applied its term's first entry
	ForgetCommit      Bug = "forget-commit"       // the commit index is not written down beside the entries: a member campaigns with changes it should have applied
	RefusedCounts     Bug = "refused-counts"      // raft is told of a change that the members refused
	ConfStale         Bug = "conf-stale"          // after a checkpoint, changes count from the voters before it
	ChangeFromPast    Bug = "change-from-past"    // raft makes changes again that the checkpoint it took holds
	MoveUnseen        Bug = "move-unseen"         // moves in the log count only when they are applied
	VouchEarly        Bug = "vouch-early"         // a member does not tell a joiner of the names in its log that are not applied
	JoinUnvouched     Bug = "join-unvouched"      // a joiner takes the id that the first member that answers shows it
	ReadUnapplied     Bug = "read-unapplied"      // a linearizable read is answered before what it must show is applied
	ClockRunsOn       Bug = "clock-runs-on"       // leases run out while renewals can't be answered
	ClaimForgotten    Bug = "claim-forgotten"     // two hosts take the id of one member, one after the other
	MetForgotten      Bug = "met-forgotten"       // a founder without a name founds again, though others have heard it
	FoundAgain        Bug = "found-again"         // who founded a cluster alone doesn't heed an older one that looks for it
	OlderStops        Bug = "older-stops"         // members of an older cluster, at the URLs of the founders that are yet to start, stop a founding
	SoloEarly         Bug = "solo-early"          // a member that is alone now reads before it has applied what the removed one acknowledged

	// State.
	IndexAhead       Bug = "index-ahead"        // a checkpoint claims one entry more than it holds (13766)
	IndexBehind      Bug = "index-behind"       // a checkpoint claims one entry less: it is applied twice (14685)
	DropTombstone    Bug = "drop-tombstone"     // compaction drops a delete at its own revision (18089, 19179)
	RevisionFalls    Bug = "revision-falls"     // the revision is lower after a restart (17780)
	TxnRangeLocal    Bug = "txn-range-local"    // whether a revision in a txn is compacted depends on how far the member's sweep is (18667)
	CompactTooFar    Bug = "compact-too-far"    // compaction frees what the compacted revision itself shows
	CompactTwice     Bug = "compact-twice"      // a compaction of what is compacted already is taken
	AlarmsLost       Bug = "alarms-lost"        // alarms are missing from checkpoints
	QuotasLost       Bug = "quotas-lost"        // a checkpoint's prefix quotas are not read
	QuotaGross       Bug = "quota-gross"        // a txn is charged for its puts and not credited for its deletes
	SettingsLost     Bug = "settings-lost"      // a checkpoint's settings are not read
	PutWithoutLease  Bug = "put-without-lease"  // a put attaches its key to a lease that is gone
	LevelUnheard     Bug = "level-unheard"      // the feature level rises without members that are away
	LeaseKeyOutlives Bug = "lease-key-outlives" // a key outlives its lease (ZOOKEEPER-2355)
	LeaseKeysStay    Bug = "lease-keys-stay"    // a key moved away from its lease goes with it
	AccessForgotten  Bug = "access-forgotten"   // after a checkpoint, what users may do is not made anew from their roles (14571)

	// Watches.
	CatchUpGap    Bug = "catch-up-gap"    // catch-up begins one revision late
	JoinGap       Bug = "join-gap"        // events between catch-up and joining are lost
	OverflowGap   Bug = "overflow-gap"    // the first revision that found no room is lost (17529)
	ReplayOld     Bug = "replay-old"      // after a checkpoint, watchers get their first events again (15271)
	FutureGetsOld Bug = "future-gets-old" // a watcher from a future revision gets what comes before (20221)
	ProgressAhead Bug = "progress-ahead"  // progress is reported while events are owed (15220)
	PrevIsNew     Bug = "prev-is-new"     // prev_kv of an event from history is the pair itself
	AfterCancel   Bug = "after-cancel"    // a watcher that was cancelled goes on getting events
	CancelEarly   Bug = "cancel-early"    // a watcher is cancelled for a compaction that there was not

	// Leases.
	RenewExpiring    Bug = "renew-expiring"     // a renewal succeeds although the expiry is in the log (20590)
	RenewUnconfirmed Bug = "renew-unconfirmed"  // a leader that was replaced goes on renewing
	OldLeaderExpires Bug = "old-leader-expires" // a leader that was replaced goes on expiring, through its successor (15247)
	RenewKeepsNote   Bug = "renew-keeps-note"   // a renewed lease has its old remaining time after a change of leader
	RemainingLost    Bug = "remaining-lost"     // the remaining times of leases are missing from checkpoints
	ExpiryDropped    Bug = "expiry-dropped"     // an expiry that raft refused is not tried again
	NoExtension      Bug = "no-extension"       // a new leader gives leases half their time
	ExpireLate       Bug = "expire-late"        // a lease lives on for twenty seconds after its time
	LeadsWithoutDisk Bug = "leads-without-disk" // a leader whose disk hangs goes on leading
	ExpireUnheard    Bug = "expire-unheard"     // a lease runs out while its renewal waits for the machine
	AskOnce          Bug = "ask-once"           // a renewal that was lost on the way is not asked again
	KeepsLocks       Bug = "keeps-locks"        // a lease is kept as suspect though keys of locks hang on it
	SuspectForgotten Bug = "suspect-forgotten"  // which leases are suspect is missing from checkpoints
	RenewSuspect     Bug = "renew-suspect"      // a renewal of a suspect lease succeeds although the suspicion stands
)

// What models find.
const (
	TrustUntimed     Bug = "trust-untimed"      // a lease that is trusted again runs out only when its suspicion would have
	TrustStuck       Bug = "trust-stuck"        // a leader that was deposed while it ended a suspicion never ends another
	AbsentLeads      Bug = "absent-leads"       // a leader whose disk hangs hands over to a member that is away
	OldPassword      Bug = "old-password"       // a password that was right once is right for ever
	OldToken         Bug = "old-token"          // a token outlives the password it was given for
	WatchUnrevoked   Bug = "watch-unrevoked"    // who watches a key goes on when it is closed to him
	StreamUnproven   Bug = "stream-unproven"    // who has a stream open keeps it with another password, or deleted and added anew
	EndsForeignLease Bug = "ends-foreign-lease" // a v2 write revokes the v3 lease that its key had
	AnyTag           Bug = "any-tag"            // a query for several tags takes instances that have one of them
	LastUntold       Bug = "last-untold"        // who follows a service isn't told that its last instance went
	ResumedAsNew     Bug = "resumed-as-new"     // who comes back isn't told what happened while he was away
	RemovalUnmoved   Bug = "removal-unmoved"    // a service's ETag stays when an instance goes
	HostStaysDrained Bug = "host-stays-drained" // what runs on a host stays out of traffic though its drain has ended
	OldHealthStays   Bug = "old-health-stays"   // who registers anew without a health has that of the registration before
	SuspectForGood   Bug = "suspect-for-good"   // what is registered with a lease counts as suspect though that was heard of again
	DenialStands     Bug = "denial-stands"      // a cached denial outlives the name's appearance
	NamespaceDenied  Bug = "namespace-denied"   // … that of a namespace
	LastAnswerStands Bug = "last-answer-stands" // a cached answer outlives the service
	NeverDead        Bug = "never-dead"         // an item whose consumers die comes back without end
	LateAck          Bug = "late-ack"           // an ack succeeds although the item was given back
	BackAtOnce       Bug = "back-at-once"       // an item that is given back for later can be claimed at once
	ReplayedWorn     Bug = "replayed-worn"      // a replayed dead letter has its old attempts behind it
	DedupShort       Bug = "dedup-short"        // a message may be put again half a minute after it was
	GapUntold        Bug = "gap-untold"         // a subscriber who fell behind isn't told what was trimmed
	CursorCutsBatch  Bug = "cursor-cuts-batch"  // who resumes within a batch misses the rest of it
)

// Simulated lists those that the simulator finds.
func Simulated() []Bug {
	return []Bug{
		SkipSync, AckBeforeDurable, ForgetVote, SkipDirSync, LogNotReset, ReleaseTooMuch,
		RotInCheckpoint, RotInLog, SegmentUnsynced, TailUnsynced, OneCheckpoint, CheckpointUnsynced, InstallUnverified, StartsForgotten,
		AckBeforeCommit, TellRefused, ReplacedAcked, ForwardTwice, RefuseInHandOver,
		NoReadBarrier, ReadUnapplied, ClockRunsOn, ReadBeforeTerm, OldReadIndex, ReusedReadID, ServeEarly, RestoreEarly,
		LearnerVotes, LearnerReads, PromoteUnready, PromotionLost, KeepsVote, RemovedStays, RemovedForgotten, IDReuse,
		ChangeAtProposal, ChangeAckEarly, ChangeUnconfirmed, ChangeToldRefused, ChangeTwice, SecondChange, ChangeBeforeTerm,
		ForgetCommit, RefusedCounts, ConfStale, ChangeFromPast, JoinUnvouched, VouchEarly, MoveUnseen, ClaimForgotten, MetForgotten, FoundAgain, OlderStops, SoloEarly,
		IndexAhead, IndexBehind, DropTombstone, RevisionFalls, TxnRangeLocal, CompactTooFar, CompactTwice, AlarmsLost, SettingsLost, PutWithoutLease,
		LevelUnheard, LeaseKeyOutlives, LeaseKeysStay, AccessForgotten, QuotasLost, QuotaGross,
		CatchUpGap, JoinGap, OverflowGap, ReplayOld, FutureGetsOld, ProgressAhead, PrevIsNew, AfterCancel, CancelEarly,
		RenewExpiring, RenewUnconfirmed, OldLeaderExpires, RenewKeepsNote, RemainingLost, ExpiryDropped, NoExtension, ExpireLate,
		LeadsWithoutDisk, ExpireUnheard, AskOnce, KeepsLocks, SuspectForgotten, RenewSuspect, TrustUntimed,
	}
}
