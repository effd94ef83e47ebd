//go:build simbugs

package simtest

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
)

// A mutant describes how the simulator searches for one deliberately enabled bug. It gives the
// number of seeds within which the bug must be found and, optionally, the kind of run. Seeds start
// at 1. The test prints how many seeds it took to find each bug.
type mutant struct {
	seeds  uint64
	narrow func(*Options)
}

var mutants = map[simbug.Bug]mutant{
	simbug.SkipSync:           {seeds: 5},
	simbug.AckBeforeDurable:   {seeds: 60},
	simbug.ForgetVote:         {seeds: 40},
	simbug.SkipDirSync:        {seeds: 5},
	simbug.LogNotReset:        {seeds: 60, narrow: cutWhileInstalling},
	simbug.ReleaseTooMuch:     {seeds: 60},
	simbug.RotInCheckpoint:    {seeds: 20, narrow: damaging},
	simbug.RotInLog:           {seeds: 20, narrow: damaging},
	simbug.SegmentUnsynced:    {seeds: 20, narrow: powerCuts},
	simbug.CheckpointUnsynced: {seeds: 20},
	simbug.InstallUnverified:  {seeds: 20},
	simbug.StartsForgotten:    {seeds: 20},
	simbug.ReplacedAcked:      {seeds: 20},
	simbug.CompactTooFar:      {seeds: 20},
	simbug.CompactTwice:       {seeds: 20},
	simbug.AlarmsLost:         {seeds: 20},
	simbug.SettingsLost:       {seeds: 20},
	simbug.PutWithoutLease:    {seeds: 20},
	simbug.LevelUnheard:       {seeds: 20, narrow: upgrading},
	simbug.RenewKeepsNote:     {seeds: 20, narrow: manyLeases},
	simbug.RemainingLost:      {seeds: 20},
	simbug.ExpiryDropped:      {seeds: 20, narrow: manyLeases},
	simbug.AckBeforeCommit:    {seeds: 5},
	simbug.TellRefused:        {seeds: 150},
	simbug.ForwardTwice:       {seeds: 10},
	simbug.ResendUnproven:     {seeds: 20, narrow: busyElections},
	simbug.ResendCovered:      {seeds: 20, narrow: sendingCheckpoints},
	simbug.ResendLate:         {seeds: 5, narrow: failover(3, freezeLeader)},
	simbug.AcceptStaleTerm:    {seeds: 5, narrow: staleForward},
	simbug.NoReadBarrier:      {seeds: 5},
	simbug.ReadBeforeTerm:     {seeds: 40, narrow: members(1)},
	simbug.OldReadIndex:       {seeds: 100, narrow: only("bad network", "leader transfer", "pause", "slow disk")},
	simbug.ReusedReadID:       {seeds: 200, narrow: only("bad network", "leader transfer", "pause", "slow disk")},
	simbug.RestoreEarly:       {seeds: 100, narrow: sendingCheckpoints},
	simbug.PairDeposed:        {seeds: 5, narrow: idlePair(3, false, transferUnseen)},
	simbug.PairOfFive:         {seeds: 5, narrow: idlePair(5, false, splitOff)},
	simbug.PairWhileChanging:  {seeds: 5, narrow: idlePair(3, true, splitOffWhilePromoting)},
	simbug.LearnerVotes:       {seeds: 10},
	simbug.LearnerReads:       {seeds: 20},
	simbug.PromoteUnready:     {seeds: 20, narrow: only("add learner", "promote", "remove", "crash")},
	simbug.PromotionLost:      {seeds: 20, narrow: only("add learner", "promote", "remove", "crash")},
	simbug.KeepsVote:          {seeds: 30},
	simbug.RemovedStays:       {seeds: 10},
	simbug.RemovedForgotten:   {seeds: 10},
	simbug.IDReuse:            {seeds: 20},
	simbug.ChangeAtProposal:   {seeds: 40, narrow: only("add voter", "remove", "crash", "partition", "one-way cut", "leader pauses and is cut off")},
	simbug.ChangeAckEarly:     {seeds: 10},
	simbug.ChangeUnconfirmed:  {seeds: 5, narrow: leaderLost{4, removesLast}.play},
	simbug.ChangeToldRefused:  {seeds: 10},
	simbug.ChangeTwice:        {seeds: 60, narrow: only("bad network", "update peer URLs")},
	simbug.SecondChange:       {seeds: 10},
	simbug.ChangeBeforeTerm:   {seeds: 10, narrow: only("changes while the leader changes", "slow apply")},
	simbug.ForgetCommit:       {seeds: 400, narrow: only("add voter", "remove", "crash of all", "crash", "partition", "one-way cut", "leader pauses and is cut off")},
	simbug.RefusedCounts:      {seeds: 20},
	simbug.ConfStale:          {seeds: 10},
	simbug.ChangeFromPast:     {seeds: 5, narrow: overtaken},
	simbug.VouchEarly:         {seeds: 5, narrow: initialYetToReplay},
	simbug.MoveUnseen:         {seeds: 5, narrow: moving{lags: 1}.play},
	simbug.JoinUnvouched:      {seeds: 5, narrow: freedURL},
	simbug.ClaimForgotten:     {seeds: 5, narrow: addedAndLost},
	simbug.MetForgotten:       {seeds: 5, narrow: bootstrappedAndLost},
	simbug.NoVoteFloor:        {seeds: 5, narrow: revertedVoter},
	simbug.TailUnsynced:       {seeds: 20, narrow: cutWhileStarting},
	simbug.OneCheckpoint:      {seeds: 20, narrow: damaging},
	simbug.ReadUnapplied:      {seeds: 20},
	simbug.ClockRunsOn:        {seeds: 60, narrow: busyRuns},
	simbug.FoundAgain:         {seeds: 5, narrow: bootstrapAgain},
	simbug.OlderStops:         {seeds: 5, narrow: overOlderCluster},
	simbug.ServeEarly:         {seeds: 5},
	simbug.SoloEarly:          {seeds: 200, narrow: comingAndGoing},
	simbug.IndexAhead:         {seeds: 5},
	simbug.IndexBehind:        {seeds: 5},
	simbug.DropTombstone:      {seeds: 40, narrow: manyCompactions},
	simbug.RevisionFalls:      {seeds: 20},
	simbug.TxnRangeLocal:      {seeds: 20},
	simbug.LeaseKeyOutlives:   {seeds: 5},
	simbug.LeaseKeysStay:      {seeds: 60}, // one run in eight exposes this bug
	simbug.CatchUpGap:         {seeds: 5},
	simbug.JoinGap:            {seeds: 5},
	simbug.OverflowGap:        {seeds: 5},
	simbug.ReplayOld:          {seeds: 10},
	simbug.FutureGetsOld:      {seeds: 10},
	simbug.ProgressAhead:      {seeds: 5},
	simbug.PrevIsNew:          {seeds: 5},
	simbug.AfterCancel:        {seeds: 5},
	simbug.CancelEarly:        {seeds: 5},
	simbug.RenewExpiring:      {seeds: 60, narrow: slowLeases},
	simbug.RenewUnconfirmed:   {seeds: 100, narrow: pausedLeaders},
	simbug.OldLeaderExpires:   {seeds: 20},
	simbug.NoExtension:        {seeds: 10},
	simbug.ExpireLate:         {seeds: 20},
	simbug.LeadsWithoutDisk:   {seeds: 20, narrow: mildRuns},
	simbug.ExpireUnheard:      {seeds: 20, narrow: mildRuns},
	simbug.AskOnce:            {seeds: 20, narrow: mildRuns},
	simbug.RefuseInHandOver:   {seeds: 20, narrow: mildRuns},
	simbug.AccessForgotten:    {seeds: 5, narrow: withUsers},
	simbug.QuotasLost:         {seeds: 10, narrow: withQuotas},
	simbug.QuotaGross:         {seeds: 5, narrow: withQuotas},
	simbug.KeepsLocks:         {seeds: 20, narrow: manyLeases},
	simbug.SuspectForgotten:   {seeds: 20, narrow: manyLeases},
	simbug.RenewSuspect:       {seeds: 40, narrow: manyLeases},
	simbug.TrustUntimed:       {seeds: 20, narrow: manyLeases},
}

func members(n int) func(*Options) { return func(o *Options) { o.Members = n } }

func only(kinds ...string) func(*Options) {
	return func(o *Options) {
		o.Members, o.kinds = 3, kinds
	}
}

// busyElections configures a run in which leaders change while many writes are in flight.
func busyElections(o *Options) {
	only("crash", "pause", "leader transfer", "broken connections", "bad network", "slow apply")(o)
	o.Clients, o.think, o.Duration = 10, 100*time.Millisecond, 20*time.Second
}

// manyCompactions configures a run in which watchers often resume at a compacted revision.
func manyCompactions(o *Options) {
	only("crash", "pause")(o)
	o.Clients, o.Watchers, o.think = 10, 10, 200*time.Millisecond
}

func mildRuns(o *Options) { o.mild, o.Clients = true, 2 }

// busyRuns configures a run in which applying entries is repeatedly delayed until renewals time
// out.
func busyRuns(o *Options) {
	mildRuns(o)
	o.kinds, o.Duration = []string{"much to apply"}, 3*time.Minute
}

func sendingCheckpoints(o *Options) {
	only("crash", "partition", "pause", "slow disk", "checkpoint at a bad moment")(o)
	o.shape = small()
}

func damaging(o *Options) {
	only("bit rot at rest", "misdirected checkpoint write", "checkpoint at a bad moment")(o)
	// Run for a long time, because most bytes of a file are unused, so most damage has no effect.
	o.shape, o.Duration = small(), 3*time.Minute
}

func cutWhileInstalling(o *Options) {
	only("power cut between I/Os", "partition", "pause")(o)
	o.shape = small()
}

func cutWhileStarting(o *Options) {
	only("power cut during recovery", "power cut between I/Os", "crash")(o)
	o.shape = small()
}

func comingAndGoing(o *Options) {
	only("slow apply", "add voter", "add learner", "remove")(o)
	o.Members, o.Clients, o.think = 1, 10, 40*time.Millisecond
}

func slowLeases(o *Options) {
	only("slow disk", "disk stall", "one-way cut")(o)
	o.shape = small()
	o.Clients = 12
}

func upgrading(o *Options) {
	only("crash", "partition", "leader transfer")(o)
	o.upgrading = true
}

// manyLeases configures a run in which many leases expire during a leadership transfer that fails.
// That transfer takes place after the fault phase.
func manyLeases(o *Options) {
	only("leader transfer")(o)
	o.leasesOnly, o.Clients = true, 12
}

// powerCuts cuts the power during bursts of writes to logs with small segments.
func powerCuts(o *Options) {
	only("power cut between I/Os", "crash of all", "slow disk")(o)
	o.shape = small()
	o.Clients, o.think = 12, 100*time.Millisecond
}

func pausedLeaders(o *Options) {
	only("leader pauses and is cut off")(o)
	o.shape = small()
	o.leasesOnly = true
}

// TestMutants enables each known bug in turn and requires the simulator to find it. Short mode
// skips the bugs that need many seeds.
func TestMutants(t *testing.T) {
	for _, bug := range simbug.Simulated() {
		m, ok := mutants[bug]
		if !ok {
			t.Errorf("%s has no entry in mutants", bug)
			continue
		}
		if testing.Short() && m.seeds > 20 {
			continue
		}
		t.Run(string(bug), func(t *testing.T) {
			simbug.Switch(bug)
			defer simbug.Switch("")
			for seed := range m.seeds {
				opts := Options{Seed: seed + 1}
				if m.narrow != nil {
					m.narrow(&opts)
				}
				var err error
				t.Run(fmt.Sprint("seed=", opts.Seed), func(t *testing.T) { _, err = Run(t, opts) })
				if err != nil {
					simbug.Switch("")
					t.Run("without", func(t *testing.T) {
						if _, err := Run(t, opts); err != nil {
							t.Errorf("the seed also fails without the bug: %v", err)
						}
					})
					fmt.Printf("| `%s` | %d | %d | %.150q |\n", bug, opts.Seed, m.seeds, err)
					return
				}
			}
			t.Errorf("the bug was not found within %d seeds", m.seeds)
		})
	}
}
