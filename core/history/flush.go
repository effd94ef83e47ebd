package history

import (
	"cmp"
	"encoding/json"
	"io"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Open makes the Log use a directory.
func (l *Log) Open(fs vfs.FS, dir string, start Start) {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.fs, l.dir = fs, dir
	var saved state
	data, err := readFile(fs, filepath.Join(dir, stateFile))
	if err != nil || json.Unmarshal(data, &saved) != nil || saved.Version != stateVersion {
		saved = state{Version: stateVersion, changed: true}
		if start != Bootstrap {
			saved.addGap(Gap{Cause: Began, To: time.Now()})
		}
	}
	if start != Restart {
		saved.Last = Position{}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.state, l.mu.source = saved, series{fs: fs, dir: dir}
}

// A Start says how a member's raft log relates to the one that was recorded before.
type Start int

// The kinds of starts.
const (
	Restart   Start = iota // the log continues
	Bootstrap              // a new cluster has a new log
	Restore                // a new log begins with earlier data
)

// SkipTo notes that the member has loaded the checkpoint with the given index and time.
func (l *Log) SkipTo(index uint64, at int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.mu.state
	if last := s.Last; last.Index != 0 && last.Index < index && last.Time < at {
		s.addGap(Gap{Cause: Skipped, From: time.Unix(0, last.Time), To: time.Unix(0, at)})
	}
	// A joining member started at the index 0, and lacks the commands until its first checkpoint.
	if i := slices.IndexFunc(s.Gaps, isBeginning); i >= 0 && s.Last == (Position{Offset: math.MaxInt32}) {
		s.Gaps[i].To = later(s.Gaps[i].To, time.Unix(0, at))
	}
	l.passLocked(index, at)
}

func (l *Log) passLocked(index uint64, at int64) {
	if index >= l.mu.state.Last.Index && l.mu.state.advance(Position{index, math.MaxInt32, at}) {
		l.scheduleLocked()
	}
}

// Sync writes the queued events before the checkpoint with the given index and time is taken. The
// commands up to there will not be replayed.
func (l *Log) Sync(index uint64, at int64) {
	l.mu.Lock()
	l.passLocked(index, at)
	l.mu.Unlock()
	l.flush()
}

// Close writes the queued events, and releases the directory.
func (l *Log) Close() {
	l.mu.Lock()
	l.mu.closed = true
	l.mu.Unlock()
	l.flush()

	l.writing.Lock()
	defer l.writing.Unlock()
	l.fs = nil
}

// flush writes the queued events and then the state. What it cannot write stays in the queue.
func (l *Log) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	if l.mu.timer != nil {
		l.mu.timer.Stop()
		l.mu.timer = nil
	}
	counting, awaiting, last := l.closeTalliesLocked(), l.ageOwnLocked(), l.mu.state.Last
	l.mu.Unlock()
	if l.fs == nil {
		return
	}

	var err error
	for _, kind := range Kinds {
		err = cmp.Or(err, l.flushKind(kind))
	}
	if err == nil {
		err = l.saveState(last)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && l.mu.err == nil {
		l.log.Warn("cannot write the history; the member keeps serving", "error", err)
	}
	l.mu.err = err
	if counting || awaiting || err != nil {
		l.scheduleLocked()
	}
}

func (l *Log) flushKind(kind Kind) error {
	l.mu.Lock()
	events := slices.Clone(l.mu.queue[kind])
	l.mu.taken[kind] = len(events)
	l.mu.Unlock()
	if len(events) == 0 {
		return nil
	}
	err := series{l.fs, l.dir, kind}.append(events)

	l.mu.Lock()
	l.mu.taken[kind] = 0
	if err == nil {
		l.mu.queue[kind] = append([]Event(nil), l.mu.queue[kind][len(events):]...)
	}
	l.mu.Unlock()
	if err != nil {
		return err
	}
	return l.trim(kind)
}

func (l *Log) queuedEvents(kind Kind) []Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.mu.queue[kind])
}

// Expire deletes the events that are older than the retention. Call it about once an hour.
func (l *Log) Expire() {
	l.writing.Lock()
	defer l.writing.Unlock()
	for _, kind := range Kinds {
		if l.fs != nil {
			_ = l.trim(kind) // the next write reports the error
		}
	}
}

func (l *Log) trim(kind Kind) error {
	until, err := series{l.fs, l.dir, kind}.trim(time.Now().Add(-l.retention))
	if !until.IsZero() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mu.state.addGap(Gap{Cause: Trimmed, Kind: kind, To: until})
		l.scheduleLocked()
	}
	return err
}

// saveState saves the state, with the position up to which the events have been written.
func (l *Log) saveState(last Position) error {
	l.mu.Lock()
	s, failed := l.mu.state, l.mu.err != nil
	l.mu.state.changed = s.Last != last
	s.Last, s.Gaps = last, slices.Clone(s.Gaps)
	l.mu.Unlock()
	if !s.changed && !failed {
		return nil
	}

	if err := l.fs.MkdirAll(l.dir, vfs.DirPerm); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(l.dir, stateFile), atomicfile.Options{FS: l.fs}, func(w io.Writer) error {
		return json.NewEncoder(w).Encode(s)
	})
}
