package node

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

func withJournal(c *Config) { c.Journal = new(journal.Journal) }

// restartFrom restarts m in dir, with an empty journal like that of a new process.
func (m *member) restartFrom(t *testing.T, dir string) {
	t.Helper()
	m.stop(t)
	withJournal(&m.cfg)
	m.cfg.Dir = dir
	m.restart(t)
	m.ready(t)
	m.get(t, "")
}

// writeLater puts a key a second later, and returns the journal's record of the write.
func (m *member) writeLater(t *testing.T, key string) journal.Write {
	t.Helper()
	<-time.After(time.Second)
	eventually(t, func() error { return m.put(t, key, "v") }, ErrTimeout, ErrNoLeader, ErrLeaderChanged)
	w, ok := m.cfg.Journal.Lookup(m.View().KV.Rev())
	if !ok {
		t.Fatal("the journal lacks the newest write")
	}
	return w
}

func (m *member) wantWrites(t *testing.T, writes ...journal.Write) {
	t.Helper()
	for _, want := range writes {
		got, _ := m.cfg.Journal.Lookup(want.Rev)
		if p := m.cfg.Journal.Locate(want.Time, time.Now()); got != want || p.Rev != want.Rev {
			t.Errorf("%s has %+v at %+v, want %+v", m.cfg.Name, got, p, want)
		}
	}
}

// crashImage returns a copy of m's directory, which is what killing the process would leave.
func (m *member) crashImage(t *testing.T) string {
	t.Helper()
	synctest.Wait()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(m.cfg.Dir)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func journalsIn(dir string) []string {
	names, _ := filepath.Glob(filepath.Join(dir, datadir.Checkpoints, "*"+journalSuffix))
	return names
}

func TestJournalRecordsAnAppendAsATransaction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, withJournal)[0]
		since := &musterpb.SequencePosition{Revision: m.writeLater(t, "k").Rev}
		body, err := proto.Marshal(&musterpb.AppendRequest{Prefix: []byte("s/"), Values: [][]byte{nil}, Since: since})
		if err != nil {
			t.Fatal(err)
		}
		res, err := m.Propose(t.Context(), machine.Append, body, "", 0)
		if w, _ := m.cfg.Journal.Lookup(since.Revision + 1); err != nil || w.How != journal.Txn {
			t.Errorf("the journal has %+v after %+v, %v", w, res, err)
		}
	})
}

func TestJournalSurvivesRestartsAndCrashes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, withJournal)[0]
		var writes []journal.Write
		for range 3 {
			writes = append(writes, m.writeLater(t, "before a stop"))
			m.restartFrom(t, m.cfg.Dir)
			writes = append(writes, m.writeLater(t, "before a checkpoint"))
			if err := m.takeCheckpoint(t.Context(), m.View(), nil); err != nil {
				t.Fatal(err)
			}
			writes = append(writes, m.writeLater(t, "only in the log"))
			m.restartFrom(t, m.crashImage(t))
			m.wantWrites(t, writes...)
		}
		if files := journalsIn(m.cfg.Dir); len(files) != len(m.Checkpoints.List()) {
			t.Errorf("the checkpoints %v have the journals %v", m.Checkpoints.List(), files)
		}
	})
}

func TestJournalSurvivesCatchingUpFromACheckpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(c *Config) { withJournal(c); c.KeepBytes = 1 << 20 })
		late := ms[2]
		before := late.writeLater(t, "before")
		late.stop(t)
		missed := ms[0].writeLater(t, "missed")
		for i := range 60 {
			eventually(t, func() error { return ms[0].put(t, fmt.Sprint(i), string(make([]byte, 64<<10))) }, ErrTimeout, ErrNoLeader, ErrLeaderChanged)
		}
		<-time.After(time.Second)
		late.restartFrom(t, late.cfg.Dir)
		after := late.writeLater(t, "after")
		late.restartFrom(t, late.crashImage(t))
		late.wantWrites(t, before, after)
		if p := late.cfg.Journal.Locate(missed.Time, time.Now()); p.Rev != before.Rev || p.Next != 0 {
			t.Errorf("a time in the gap is located at %+v", p)
		}
	})
}

func TestUnusableJournalIsIgnoredWithAWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, withJournal)[0]
		// Two copies of a directory have the same history ID, and reach the same index and revision.
		copies := []string{m.crashImage(t), m.crashImage(t)}
		var w journal.Write
		for _, dir := range copies {
			m.restartFrom(t, dir)
			w = m.writeLater(t, "k")
		}
		m.stop(t)
		theirs, ours := journalsIn(copies[0])[0], journalsIn(copies[1])[0]
		other, err := os.ReadFile(theirs)
		if err != nil {
			t.Fatal(err)
		}
		for problem, content := range map[string][]byte{"belongs to other data": other, "damaged": other[:len(other)-1], "cannot load the journal": nil} {
			dir := m.crashImage(t)
			file := filepath.Join(dir, datadir.Checkpoints, filepath.Base(ours))
			err = os.Remove(file)
			if content != nil {
				err = os.WriteFile(file, content, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			var log bytes.Buffer
			m.cfg.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			m.restartFrom(t, dir)
			got, known := m.cfg.Journal.Lookup(w.Rev)
			value := m.get(t, "k")
			m.stop(t)
			if known || value != "v" || !strings.Contains(log.String(), problem) {
				t.Errorf("%s: the write is %+v, the value is %q, and the log has: %s", problem, got, value, &log)
			}
			m.cfg.Dir = copies[1]
		}
	})
}

func TestRestoreLeavesNoJournalAndStartsTimeAnew(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, withJournal)[0]
		w := m.writeLater(t, "k")
		file := snapshotOf(t, m)
		lost := m.writeLater(t, "lost")
		m.stop(t)
		// A recovery restores into the old directory in this way.
		_ = os.Remove(filepath.Join(m.cfg.Dir, datadir.Bootstrap))
		if err := datadir.ReplaceFile(vfs.OS(), m.cfg.Dir, datadir.Restoring, nil); err != nil {
			t.Fatal(err)
		}
		if _, err := restore.Snapshot(t.Context(), restoring(&m.cfg), file, restore.Options{}); err != nil || len(journalsIn(m.cfg.Dir)) > 0 {
			t.Fatalf("the restore returned %v, and left %v", err, journalsIn(m.cfg.Dir))
		}
		<-time.After(time.Second)
		for range 2 {
			m.restartFrom(t, m.cfg.Dir)
			j := m.cfg.Journal
			if p := j.Locate(lost.Time, time.Now()); p.Began.IsZero() {
				t.Errorf("a time before the restore is located at %+v", p)
			}
			if p := j.Locate(time.Now(), time.Now()); p.Rev != w.Rev {
				t.Errorf("the present is located at %+v, want revision %d", p, w.Rev)
			}
		}
	})
}
