package node

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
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

const (
	journalSuffix = ".journal"
	authorsSuffix = ".authors"
)

// journalFiles saves the journal and its table of authors beside each checkpoint. A file ends at its
// checkpoint's revision and is loaded only with that checkpoint, so replaying the log adds exactly
// the rest. No failure stops the member.
//
// The files are in the directory of the checkpoints. All releases ignore unknown files there, and
// empty that directory in a restore or a recovery.
type journalFiles struct {
	journal *journal.Journal // if nil, the methods do nothing
	ckpts   *checkpoint.Dir
	fs      vfs.FS
	dir     string
	log     *slog.Logger

	writing sync.Mutex    // guards the files and newest
	newest  journal.State // of the newest checkpoint that has files
}

func newJournalFiles(cfg *Config, ckpts *checkpoint.Dir) *journalFiles {
	return &journalFiles{journal: cfg.Journal, ckpts: ckpts, fs: cfg.FS, dir: filepath.Join(cfg.Dir, datadir.Checkpoints), log: cfg.Logger}
}

func (f *journalFiles) path(index uint64, suffix string) string {
	return filepath.Join(f.dir, fmt.Sprintf("%016x%s", index, suffix))
}

// skips reports whether v needs no file. An initial state has no writes that lead up to it.
func (f *journalFiles) skips(v *machine.View) bool {
	return f.journal == nil || v.Index <= datadir.FirstPosition.Index
}

func journalState(v *machine.View) journal.State {
	return journal.State{History: v.History, Index: v.Index, Term: v.Term, Rev: v.KV.Rev(), MaxTime: v.MaxTime, Hash: v.Hash}
}

// load fills the journal from the files of the checkpoint v.
func (f *journalFiles) load(v *machine.View) {
	if f.skips(v) {
		return
	}
	f.newest = journalState(v)

	path := f.path(v.Index, authorsSuffix)
	if err := f.read(path, f.journal.LoadAuthors); err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.log.Warn("cannot load the authors of keys, so this member asks the others; no data is affected",
			"file", path, "error", err)
	}
	path = f.path(v.Index, journalSuffix)
	if err := f.read(path, f.journal.Load); err != nil {
		f.log.Warn("cannot load the journal, so this member does not know who made earlier changes, or when; no data is affected, and no action is needed",
			"file", path, "revision", v.KV.Rev(), "error", err)
	}
}

// read passes a file to load. If that fails, the member must fetch the authors from the others.
func (f *journalFiles) read(path string, load func([]byte, journal.State) error) error {
	data, err := datadir.ReadFile(f.fs, path)
	if err == nil {
		err = load(data, f.newest)
	}
	if err != nil {
		f.journal.NoteMissed(f.newest.Rev)
	}
	return err
}

// save writes the files for the checkpoint v. It may run while later entries are applied.
func (f *journalFiles) save(v *machine.View) {
	if f.skips(v) {
		return
	}
	f.writing.Lock()
	defer f.writing.Unlock()
	at := journalState(v)
	if at.Index >= f.newest.Index {
		f.newest = at
	}
	f.write(at, journalSuffix, f.journal.Save)
	f.write(at, authorsSuffix, f.journal.SaveAuthors)
}

// saveAuthorsAgain rewrites the table of authors of the newest checkpoint.
func (f *journalFiles) saveAuthorsAgain() {
	f.writing.Lock()
	defer f.writing.Unlock()
	if f.newest.Index != 0 {
		f.write(f.newest, authorsSuffix, f.journal.SaveAuthors)
	}
}

func (f *journalFiles) write(at journal.State, suffix string, save func(io.Writer, journal.State) error) {
	write := func(w io.Writer) error { return save(w, at) }
	if err := atomicfile.Write(f.path(at.Index, suffix), atomicfile.Options{FS: f.fs}, write); err != nil {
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
		suffix := filepath.Ext(name)
		isJournal := suffix == journalSuffix || suffix == authorsSuffix
		i, err := strconv.ParseUint(strings.TrimSuffix(name, suffix), 16, 64)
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
