package join

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/internal/vfs"
)

// A member that was added has its id before it runs, and nothing about it is known until it has told its
// name through the log. By then it has voted and acknowledged entries. Should it lose its disk, who comes after it by the same
// command must not take that id: it would vote again, with an empty log.
//
// So a joiner claims its id, under a random name, before it says a word: all voters besides it that can be reached note on disk who
// did so first, a majority at least. Any two majorities share a member, so a second one is refused; a voter that is replaced
// between the two takes its note along. This can't go through the log: a cluster of one that was given a second voter commits
// nothing until that has joined.
//
// Founders can't do so, for the first of them finds nobody to ask. But they are known to whom they have talked: a member tells in Info.Ran whom it has heard.

// maxClaims bounds the file: so many members are never about to join.
const maxClaims = 64

// Claims are the ones that a member has noted in its directory.
type Claims struct {
	mu  sync.Mutex // held while the file is read and written
	fs  vfs.FS
	dir string
}

// NewClaims reads and writes them there.
func NewClaims(fs vfs.FS, dir string) *Claims { return &Claims{fs: fs, dir: dir} }

// errGone refuses a member that has left the cluster.
var errGone = errors.New("the member of this id was removed from the cluster")

// Answer notes that a host, by the name that it has given itself, is the one to run under the id of a member that was added. A
// second host is refused.
func (c *Claims) Answer(request []byte, members []membership.Member, removed func(id uint64) bool) []byte {
	var a Application
	err := json.Unmarshal(request, &a)
	if err == nil {
		err = c.note(a.Claim, a.Visitor, members, removed)
	}
	return Answer(err, ErrLostData, errGone)
}

func (c *Claims) note(id uint64, by string, members []membership.Member, removed func(id uint64) bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if removed(id) {
		return errGone
	}
	named := map[uint64]bool{}
	for _, p := range members {
		named[p.ID] = p.Name != ""
	}
	if named[id] {
		return ErrLostData
	}
	held := map[uint64]string{}
	b, err := datadir.ReadFile(c.fs, filepath.Join(c.dir, datadir.Claims))
	if err == nil {
		err = json.Unmarshal(b, &held)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read who joins, %s: %w; remove the file if nobody is about to join", filepath.Join(c.dir, datadir.Claims), err)
	}
	if simbug.On(simbug.ClaimForgotten) {
		delete(held, id)
	}
	if first, ok := held[id]; ok {
		if first != by {
			return ErrLostData
		}
		return c.fs.SyncDir(c.dir) // a process that was killed, or could not, may have left that undone
	}
	if len(held) >= maxClaims { // not sooner: what is known now may be forgotten in a power cut
		maps.DeleteFunc(held, func(id uint64, _ string) bool { return named[id] || removed(id) })
	}
	if len(held) >= maxClaims {
		return fmt.Errorf("%d members are about to join already", len(held))
	}
	held[id] = by
	if b, err = json.Marshal(held); err != nil {
		return err
	}
	return datadir.ReplaceFile(c.fs, c.dir, datadir.Claims, b)
}

// claim has enough of those that answered note that this host runs as the member that was added.
func claim(ctx context.Context, cfg *Config, infos []Info, id uint64) error {
	by, err := joinerName(cfg)
	if err != nil {
		return err
	}
	request, err := json.Marshal(Application{Claim: id, Visitor: by})
	if err != nil {
		return err
	}
	voters := map[uint64]bool{} // and whether they were asked
	for _, m := range newest(infos).Members {
		if !m.IsLearner && m.ID != id {
			voters[m.ID] = false
		}
	}
	noted, errs := 0, []error(nil)
	for _, info := range infos {
		if asked, ok := voters[info.Self]; !ok || asked {
			continue
		}
		voters[info.Self] = true
		if !info.Claims { // of an earlier release
			noted++
			continue
		}
		a, err := ask(ctx, cfg, info.At, request)
		switch {
		case err == nil && a.Final:
			return fmt.Errorf("member %s: %w (%s)", membership.FormatID(id), ErrLostData, a.Error)
		case err == nil && a.Error == "":
			noted++
		default:
			errs = append(errs, cmp.Or(err, errors.New(a.Error)))
		}
	}
	if simbug.On(simbug.JoinUnvouched) {
		return nil
	}
	if need := len(voters)/2 + 1; noted < need && len(voters) > 0 {
		errs = append([]error{fmt.Errorf("member %s: %w (%d of the %d that it takes noted that it joins)", membership.FormatID(id), ErrTooFewPeers, noted, need)}, errs...)
		return errors.Join(errs...)
	}
	return nil
}

// errDataDir is this host's own trouble: to ask the peers again doesn't help.
var errDataDir = errors.New("data directory")

// joinerName is random, and the same until this member's log is there.
func joinerName(cfg *Config) (string, error) {
	b, err := datadir.ReadFile(cfg.FS, filepath.Join(cfg.Dir, datadir.Joiner))
	if errors.Is(err, os.ErrNotExist) || err == nil && len(b) == 0 {
		b = []byte(rand.Text())
		err = datadir.ReplaceFile(cfg.FS, cfg.Dir, datadir.Joiner, b)
	}
	if err = cmp.Or(err, cfg.FS.SyncDir(cfg.Dir)); err != nil { // the last process may have been killed before it did so
		return "", fmt.Errorf("%w: %w", errDataDir, err)
	}
	return string(b), nil
}

// Joined forgets that name: should the log ever be missing, this is another host.
func Joined(cfg *Config) error {
	err := cfg.FS.Remove(filepath.Join(cfg.Dir, datadir.Joiner))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return errors.Join(err, cfg.FS.SyncDir(cfg.Dir))
}
