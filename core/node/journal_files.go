package node

import (
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

const journalSuffix = ".journal"

// journalFiles saves the journal beside each checkpoint. A file ends at its checkpoint's revision
// and is loaded only with that checkpoint, so replaying the log adds exactly the rest. No failure
// stops the member.
//
// The files are in the directory of the checkpoints. All releases ignore unknown files there, and
// empty that directory in a restore or a recovery.
type journalFiles struct {
	journal *journal.Journal // if nil, the methods do nothing
	ckpts   *checkpoint.Dir
	fs      vfs.FS
	dir     string
	log     *slog.Logger
	writing sync.Mutex
}

func newJournalFiles(cfg *Config, ckpts *checkpoint.Dir) *journalFiles {
	return &journalFiles{journal: cfg.Journal, ckpts: ckpts, fs: cfg.FS, dir: filepath.Join(cfg.Dir, datadir.Checkpoints), log: cfg.Logger}
}

func (f *journalFiles) path(index uint64) string {
	return filepath.Join(f.dir, fmt.Sprintf("%016x%s", index, journalSuffix))
}

// skips reports whether v needs no file. An initial state has no writes that lead up to it.
func (f *journalFiles) skips(v *machine.View) bool {
	return f.journal == nil || v.Index <= datadir.FirstPosition.Index
}

func journalState(v *machine.View) journal.State {
	return journal.State{History: v.History, Index: v.Index, Term: v.Term, Rev: v.KV.Rev(), MaxTime: v.MaxTime, Hash: v.Hash}
}

// load fills the journal from the file of the checkpoint v.
func (f *journalFiles) load(v *machine.View) {
	if f.skips(v) {
		return
	}
	data, err := datadir.ReadFile(f.fs, f.path(v.Index))
	if err == nil {
		err = f.journal.Load(data, journalState(v))
	}
	if err != nil {
		f.log.Warn("cannot load the journal, so this member does not know who made earlier changes, or when; no data is affected, and no action is needed",
			"file", f.path(v.Index), "revision", v.KV.Rev(), "error", err)
	}
}

// save writes the file for the checkpoint v. It may run while later entries are applied.
func (f *journalFiles) save(v *machine.View) {
	if f.skips(v) {
		return
	}
	f.writing.Lock()
	defer f.writing.Unlock()
	write := func(w io.Writer) error { return f.journal.Save(w, journalState(v)) }
	if err := atomicfile.Write(f.path(v.Index), atomicfile.Options{FS: f.fs}, write); err != nil {
		f.log.Warn("cannot save the journal, so after a restart this member may not know who made earlier changes, or when", "error", err)
	}
}

// prune removes the files up to index that have no checkpoint. A later file may belong to a
// checkpoint that is still being written.
func (f *journalFiles) prune(index uint64) {
	if f.journal == nil {
		return
	}
	kept := f.ckpts.List()
	names, _ := f.fs.ReadDir(f.dir) // after an error, the next call tries again
	for _, name := range names {
		digits, isJournal := strings.CutSuffix(name, journalSuffix)
		i, err := strconv.ParseUint(digits, 16, 64)
		if isJournal && err == nil && i <= index && !slices.ContainsFunc(kept, func(c checkpoint.Info) bool { return c.Index == i }) {
			_ = f.fs.Remove(filepath.Join(f.dir, name))
		}
	}
}

// saveJournalAfterInstall saves the journal beside the checkpoint that was just received from the
// leader and loaded. Only the goroutine that applies entries may call it.
func (n *Node) saveJournalAfterInstall() {
	v := n.View()
	n.wg.Go(func() {
		n.journals.save(v)
		n.journals.prune(v.Index)
	})
}
