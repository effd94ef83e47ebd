package simtest

import (
	"errors"
	"io"
	"os"
	"path"
	"strings"
	"syscall"

	"github.com/musterhq/muster/internal/files/vfs"
)

// A crashMode is either a vfs.CrashMode or the constant killed.
type crashMode int8

// killed is the crash mode in which the process dies but the machine keeps running. Unsynced writes
// remain visible, but a later power cut may still lose them.
const killed crashMode = -1

func (c crashMode) String() string {
	if c == killed {
		return "killed"
	}
	return vfs.CrashMode(c).String()
}

func (w *World) crashMode() crashMode {
	if w.mode != nil {
		return *w.mode
	}
	return []crashMode{crashMode(vfs.CrashDrop), crashMode(vfs.CrashRandom), crashMode(vfs.CrashTorn), killed}[w.rng.IntN(4)]
}

var (
	errPowerCut = errors.New("simulated power cut")
	errEIO      = &os.PathError{Op: "simulated", Path: "disk", Err: syscall.EIO}
)

// disk holds the current and scheduled faults of a member's disk.
type disk struct {
	changes int // number of mutating operations, counted across restarts
	// If cutAt is not 0, the power fails just before the mutating operation with this number.
	cutAt int
	// If cutAgain is not 0, the power fails a second time, cutAgain operations after the first
	// failure. This happens even if the run's fault phase has ended, because the member may still
	// be recovering then.
	cutAgain  int
	secondCut bool // set if the field cutAt schedules the second power cut
	// If the hook "fail" is set, it is called for each disk operation until it returns an error.
	// That operation then fails with the error.
	fail func(vfs.Op) error
	// faulted is set if a disk fault was injected since the member last started. The member is then
	// allowed to exit with an error.
	faulted bool
	full    bool
	// The field "damaged" is set if a file was corrupted. The field "mirror" is then a copy of the
	// disk from before the corruption.
	damaged bool
	mirror  *vfs.Mem
	flipped bitFlip
}

// A bitFlip records one flipped bit.
type bitFlip struct {
	name   string
	at     int64
	around [16]byte // 16 bytes of the file from the offset "at", as they were after the flip
	mask   byte
}

// resetFaulted clears d.faulted before the member's next start, unless the disk is still full.
func (d *disk) resetFaulted() {
	d.faulted = d.full
}

// inject returns the error to inject into op, or nil.
func (m *member) inject(op vfs.Op) error {
	if m.dead {
		return errPowerCut
	}
	d := &m.disk
	if op.Kind.Changes() {
		if d.changes++; d.changes == d.cutAt {
			m.dead = true
			d.cutAt, d.secondCut = 0, false
			if d.cutAgain > 0 {
				d.cutAt, d.cutAgain, d.secondCut = d.changes+d.cutAgain, 0, true
			}
			return errPowerCut
		}
	}
	if d.fail != nil {
		if err := d.fail(op); err != nil {
			d.fail, d.faulted = nil, true
			return err
		}
	}
	return nil
}

// crashDisk discards the data that a crash in the given mode loses.
func (m *member) crashDisk(mode crashMode) {
	m.dead = false
	m.disk.resetFaulted()
	if mode == killed {
		m.mem.Kill()
		return
	}
	m.mem = m.mem.Crash(m.w.rng, vfs.CrashMode(mode))
}

// failNext injects err into the next operation of the given kind whose path contains substr.
func (m *member) failNext(kind vfs.Kind, substr string, err error) {
	m.disk.fail = func(op vfs.Op) error {
		if op.Kind == kind && strings.Contains(op.Name, substr) {
			return err
		}
		return nil
	}
}

// fillDisk limits the free space to the given number of bytes until freeDisk is called.
func (m *member) fillDisk(room int64) {
	const huge = 1 << 50
	m.mem.SetCapacity(huge)
	free, err := m.mem.Free("/")
	if err != nil {
		m.w.fail("%s: %v", m.name, err)
	}
	m.mem.SetCapacity(huge - int64(free) + room)
	m.disk.full, m.disk.faulted = true, true
}

func (m *member) freeDisk() {
	m.mem.SetCapacity(0)
	m.disk.full = false
}

// corruptFile flips one bit in a checkpoint, or in a log segment other than the last. Only in those
// files can corruption be distinguished from the effects of a crash. It reports whether it flipped
// a bit. The member must be down.
func (m *member) corruptFile() bool {
	w := m.w
	var names []string
	if ns, err := m.mem.ReadDir("data/checkpoints"); err == nil {
		for _, n := range ns {
			if strings.HasSuffix(n, ".db") {
				names = append(names, path.Join("data/checkpoints", n))
			}
		}
	}
	if ns, err := m.mem.ReadDir("data/log"); err == nil {
		for i, n := range ns {
			if i+1 < len(ns) && strings.HasSuffix(n, ".wal") && strings.HasSuffix(ns[i+1], ".wal") {
				names = append(names, path.Join("data/log", n))
			}
		}
	}
	if len(names) == 0 {
		return false
	}
	if m.disk.damaged {
		return false // one corruption at a time; see repairFile
	}
	m.disk.mirror = m.mem.Crash(w.rng, vfs.CrashKeep)
	r := bitFlip{name: names[w.rng.IntN(len(names))], mask: 1 << w.rng.IntN(8)}
	done := false
	m.patch(r.name, func(f vfs.File, size int64) error {
		if done = size > 0; !done {
			return nil
		}
		r.at = w.rng.Int64N(size)
		return r.flip(f)
	})
	m.disk.damaged, m.disk.flipped = done, r
	return done
}

// repairFile restores a corrupted file. It is called once the member has started despite the
// corruption. This ensures that at most one file is corrupt at a time.
func (m *member) repairFile() {
	m.disk.damaged, m.disk.mirror = false, nil
	r := m.disk.flipped
	m.disk.flipped = bitFlip{}
	if _, err := m.mem.Stat(r.name); r.name == "" || err != nil {
		return
	}
	m.patch(r.name, func(f vfs.File, _ int64) error {
		var now [16]byte
		if n, _ := f.ReadAt(now[:], r.at); n == 0 || now != r.around {
			// The file has been rewritten since the corruption, so there is nothing to undo.
			return nil
		}
		return r.flip(f)
	})
}

func (r *bitFlip) flip(f vfs.File) error {
	var b [1]byte
	if _, err := f.ReadAt(b[:], r.at); err != nil {
		return err
	}
	b[0] ^= r.mask
	if _, err := f.WriteAt(b[:], r.at); err != nil {
		return err
	}
	_, err := f.ReadAt(r.around[:], r.at)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return err
}

// patch modifies a file directly, bypassing the member and fault injection.
func (m *member) patch(name string, do func(f vfs.File, size int64) error) {
	f, err := m.mem.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		m.w.fail("patch %s: %v", name, err)
		return
	}
	size, err := f.Size()
	if err == nil {
		err = do(f, size)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		m.w.fail("patch %s: %v", name, err)
	}
}
