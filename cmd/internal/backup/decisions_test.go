package backup

import (
	"errors"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

var epoch = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// command returns the data of an entry with one command.
func command(kind machine.Kind, at time.Time, body []byte) []byte {
	data, _ := machine.AppendCommand(machine.AppendEntryHeader(nil), &machine.Command{Kind: kind, Time: at.UnixNano(), Body: body})
	return data
}

// feedBuffer adds one entry for each datum. The member has applied ahead further entries.
func feedBuffer(b *buffer, now time.Time, ahead uint64, data ...[]byte) {
	batch := source.Batch{Applied: b.last + uint64(len(data)) + ahead, HasLeader: true}
	batch.Revision = int64(batch.Applied)
	for i, d := range data {
		batch.Entries = append(batch.Entries, archive.Entry{Index: b.last + 1 + uint64(i), Data: d})
	}
	b.add(now, batch)
}

func TestSegmentCloses(t *testing.T) {
	t.Parallel()
	txn := func(keys ...string) []byte {
		var r pb.TxnRequest
		for _, key := range keys {
			r.Success = append(r.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
		}
		body, _ := proto.Marshal(&r)
		return command(machine.Txn, epoch, body)
	}
	revoke := func(id int64) []byte {
		body, _ := proto.Marshal(&pb.LeaseRevokeRequest{ID: id})
		return command(machine.LeaseRevoke, epoch, body)
	}
	put, check := command(machine.Put, epoch, nil), command(machine.HashCheck, epoch, nil)
	const never, now = time.Duration(-1), time.Duration(0)
	for name, c := range map[string]struct {
		fill func(*buffer)
		want time.Duration
	}{
		"a change":           {func(b *buffer) { feedBuffer(b, epoch, 0, put); feedBuffer(b, epoch.Add(time.Second), 0, put) }, DefaultInterval},
		"without a mark":     {func(b *buffer) { feedBuffer(b, epoch, 1, put) }, DefaultInterval + markWait},
		"bookkeeping":        {func(b *buffer) { feedBuffer(b, epoch, 0, nil, check, txn(backupstatus.Key("id"))) }, never},
		"doctor's probe":     {func(b *buffer) { feedBuffer(b, epoch, 0, revoke(0)) }, never},
		"a revocation":       {func(b *buffer) { feedBuffer(b, epoch, 0, revoke(7)) }, DefaultInterval},
		"a mixed txn":        {func(b *buffer) { feedBuffer(b, epoch, 0, txn(backupstatus.Key("id"), "k")) }, DefaultInterval},
		"an unknown format":  {func(b *buffer) { feedBuffer(b, epoch, 0, []byte{99}) }, DefaultInterval},
		"much bookkeeping":   {func(b *buffer) { feedBuffer(b, epoch, 0, command(machine.Noop, epoch, make([]byte, bookkeepingSize))) }, now},
		"full":               {func(b *buffer) { feedBuffer(b, epoch, 1, command(machine.Put, epoch, make([]byte, segmentSize))) }, now},
		"a broken stream":    {func(b *buffer) { feedBuffer(b, epoch, 1, put, nil); b.interrupt() }, now},
		"only empty entries": {func(b *buffer) { feedBuffer(b, epoch, 0, nil); b.interrupt() }, never},
		"a base":             {func(b *buffer) { b.flush(b.last + 1); feedBuffer(b, epoch, 0, check) }, now},
		"before the base":    {func(b *buffer) { b.flush(b.last + 2); feedBuffer(b, epoch, 0, check) }, never},
	} {
		b := newBuffer(archive.Segment{Last: 5}, epoch)
		feedBuffer(&b, epoch, 0, check)
		b.take()
		c.fill(&b)
		got := never
		if deadline, ok := b.deadline(DefaultInterval); ok {
			got = max(deadline.Sub(epoch), 0)
		}
		if got != c.want {
			t.Errorf("%s: the segment closes after %v, want %v", name, got, c.want)
		}
	}
}

func TestSegmentEndsOnACommandWithTheLatestTime(t *testing.T) {
	t.Parallel()
	b := newBuffer(archive.Segment{Last: 5, Revision: 3}, epoch)
	feedBuffer(&b, epoch, 4, command(machine.Put, epoch, nil), command(machine.Put, epoch.Add(-time.Hour), nil), nil)
	if c := b.take(); len(c.entries) != 2 || c.revision != 3 || c.maxTime != epoch.UnixNano() {
		t.Errorf("without a mark: %+v", c)
	}
	feedBuffer(&b, epoch, 0, command(machine.Put, epoch, nil))
	if c := b.take(); len(c.entries) != 2 || c.entries[0].Index != 8 || c.revision != 9 || b.size != 0 {
		t.Errorf("with a mark: %+v, leaving %d bytes", c, b.size)
	}
}

func TestRunnerIsBehindOnlyIfItDoesNotCatchUp(t *testing.T) {
	t.Parallel()
	for growth, wantLate := range map[uint64]bool{0: false, 5: true} {
		b, late := newBuffer(archive.Segment{Last: 1}, epoch), false
		for i := range uint64(120) {
			now := epoch.Add(time.Duration(i) * time.Second)
			feedBuffer(&b, now, 1+i*growth, command(machine.Put, now, nil))
			if deadline, ok := b.deadline(DefaultInterval); ok && !now.Before(deadline) {
				b.take()
			}
			since, _ := faults{}.lateness(now, standing{archived: b.archived()}, DefaultInterval, 2*silenceLimit)
			late = late || !since.IsZero()
		}
		if late != wantLate {
			t.Errorf("with a backlog that grows by %d each second, late is %v", growth, late)
		}
	}
}

func TestChooseAmongMembers(t *testing.T) {
	t.Parallel()
	own, other := historyid.ID{Lineage: 1, History: 1}, historyid.ID{Lineage: 1, History: 2}
	var (
		leader   = answer{endpoint: "leader", history: own, applied: 20, hasLeader: true, fresh: true}
		lagging  = answer{endpoint: "lagging", history: own, applied: 11, hasLeader: true, fresh: true}
		cutOff   = answer{endpoint: "cut off", history: own, applied: 30, fresh: true}
		stuck    = answer{endpoint: "stuck", history: own, applied: 10}
		behind   = answer{endpoint: "behind", history: own, applied: 5, err: source.ErrBehind}
		released = answer{endpoint: "released", history: own, applied: 20, err: source.ErrReleased}
		diverged = answer{endpoint: "diverged", history: own, applied: 20, err: source.ErrDiverged}
		stranger = answer{endpoint: "stranger", history: other, applied: 90, err: source.ErrDiverged}
		dead     = answer{endpoint: "dead", err: errSilent}
	)
	for _, c := range []struct {
		answers []answer
		verdict verdict
		want    string
	}{
		{[]answer{lagging, cutOff, leader}, resume, "leader"},
		{[]answer{released, cutOff}, resume, "cut off"},
		{[]answer{dead, stuck}, resume, "stuck"},
		{[]answer{behind, dead, stranger}, undecided, "behind"},
		{[]answer{stranger}, undecided, "stranger"},
		{[]answer{behind, released}, doubtful, "released"},
		{[]answer{dead, released}, doubtful, "released"},
		{[]answer{stuck, released}, doubtful, "released"},
		{[]answer{stranger, released, diverged}, ended, "released"},
	} {
		if v, a := choose(c.answers, own); v != c.verdict || a.endpoint != c.want {
			t.Errorf("%v: verdict %d by %q, want %d by %q", c.answers, v, a.endpoint, c.verdict, c.want)
		}
	}
}

func TestMemberIsLeftIfCutOffOrBehind(t *testing.T) {
	t.Parallel()
	for want, step := range map[error]func(i int64) (b source.Batch, others int64){
		nil:         func(i int64) (source.Batch, int64) { return source.Batch{HasLeader: i%3 != 0, Revision: i}, i + 1 },
		errNoLeader: func(int64) (source.Batch, int64) { return source.Batch{}, 0 },
		errLagging:  func(i int64) (source.Batch, int64) { return source.Batch{HasLeader: true, Revision: i}, 100 + i },
	} {
		var v vigil
		var err error
		for i := range int64(5) {
			now := epoch.Add(time.Duration(i) * time.Second)
			b, others := step(i)
			v.observe(now, b)
			v.compare(now, others)
			err = v.fault(now)
		}
		if !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestScheduleOverDays(t *testing.T) {
	t.Parallel()
	daily := []int{0, 24, 48, 72}
	for name, c := range map[string]struct {
		change          func(hour int, f *facts) // called each minute
		bases, verified []int                    // hours
	}{
		"idle": {func(int, *facts) {}, []int{0}, daily},
		"busy": {func(_ int, f *facts) { f.changed++ }, daily, daily},
		"one late change": {func(hour int, f *facts) {
			if hour >= 30 {
				f.changed = 1
			}
		}, []int{0, 30}, daily},
		"a large log": {func(hour int, f *facts) {
			if hour < 5 {
				f.logSize += minLogForBase / 120
			}
		}, []int{0, 2, 4}, daily},
		"a larger base": {func(hour int, f *facts) {
			f.base.Size = 10 * minLogForBase
			if hour < 5 {
				f.logSize += minLogForBase / 120
			}
		}, []int{0}, daily},
		"verified elsewhere": {func(hour int, f *facts) {
			if hour == 10 {
				f.verifications = []archive.Verification{{Time: epoch.Add(10 * time.Hour), OK: true}}
			}
		}, []int{0}, []int{0, 34, 58, 82}},
		"a recurring failure": {func(hour int, f *facts) {
			if hour > len(f.verifications) && hour < 5 {
				f.verifications = append(f.verifications, archive.Verification{Time: epoch.Add(time.Duration(hour) * time.Hour)})
			}
		}, []int{0, 1}, []int{0, 28, 52, 76}},
	} {
		s, f := newSchedule(epoch, &Config{Unencrypted: true, Retain: DefaultRetain, VerifyWithin: 7 * day}), facts{unusable: true}
		hours := map[task][]int{}
		for minute := range 4 * 24 * 60 {
			now := epoch.Add(time.Duration(minute) * time.Minute)
			c.change(minute/60, &f)
			for task := s.next(now, f); task != noTask; task = s.next(now, f) {
				hours[task] = append(hours[task], minute/60)
				if task == baseTask {
					// The cluster's clock is wrong, which must not matter.
					f.base.Position, f.unusable, f.logSize = archive.Position{Index: f.changed, Time: 1}, false, 0
				}
				s.finish(now, task, true)
			}
		}
		if !slices.Equal(hours[baseTask], c.bases) || !slices.Equal(hours[verifyTask], c.verified) || len(hours[pruneTask]) != 4*24 {
			t.Errorf("%s: bases at %v, verifications at %v, %d prunes", name, hours[baseTask], hours[verifyTask], len(hours[pruneTask]))
		}
	}
}

func TestFailingTasksBackOff(t *testing.T) {
	t.Parallel()
	s, attempts := newSchedule(epoch, &Config{}), 0
	for now := epoch; now.Sub(epoch) < day; now = now.Add(time.Second) {
		if task := s.next(now, facts{unusable: true}); task != noTask {
			attempts++
			s.finish(now, task, false)
		}
	}
	if attempts < 24 || attempts > 50 {
		t.Errorf("%d attempts in a day", attempts)
	}
}
