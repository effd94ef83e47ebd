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
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
)

// An added member has an ID before it runs, and may vote and acknowledge entries before its name is
// in the log. If it then loses its disk, a host started with the same flags must not reuse the ID:
// it would vote again with an empty log.
//
// A joiner therefore claims its ID under a random name before it takes part in raft. Every other
// reachable voter records the first claim on disk, and at least a majority of the other voters must
// do so. Any two majorities share a voter, so a second claim is rejected unless that voter was
// replaced in between. Claims cannot go through the log, because a single-member cluster that adds
// a voter commits nothing until that voter joins.
//
// Initial members cannot claim their IDs, because the first one to start has no running peer.
// Instead, each member lists the peers it has heard from in Info.Ran.

// maxClaims limits the entries in the claims file. It far exceeds the number of members that join
// at one time.
const maxClaims = 64

// Claims stores the claims that a member has recorded in its data directory.
type Claims struct {
	mu  sync.Mutex // held while the file is read and written
	fs  vfs.FS
	dir string
}

// NewClaims returns the Claims stored in dir.
func NewClaims(fs vfs.FS, dir string) *Claims { return &Claims{fs: fs, dir: dir} }

// errRemoved is returned when a host claims the ID of a removed member.
var errRemoved = errors.New("the member with this id was removed from the cluster")

// Handle processes a host's request to take the ID of a member that an operator has added. It
// records the claim and returns the encoded response. If another host has already claimed the ID,
// Handle rejects the claim.
func (c *Claims) Handle(request []byte, members []membership.Member, removed func(id uint64) bool) []byte {
	var a Request
	err := json.Unmarshal(request, &a)
	if err == nil {
		err = c.record(a.Claim, a.Visitor, members, removed)
	}
	return EncodeResponse(err, ErrLostData, errRemoved)
}

func (c *Claims) record(id uint64, by string, members []membership.Member, removed func(id uint64) bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if removed(id) {
		return errRemoved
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
		return fmt.Errorf("cannot read the list of joining members in %s: %w; remove the file if no member is joining", filepath.Join(c.dir, datadir.Claims), err)
	}
	if simbug.On(simbug.ClaimForgotten) {
		delete(held, id)
	}
	if first, ok := held[id]; ok {
		if first != by {
			return ErrLostData
		}
		return c.fs.SyncDir(c.dir) // an earlier attempt may have ended before this sync
	}
	// A claim is no longer needed once its member has published a name or has been removed. Even
	// so, delete such claims only when the file is full, because a power failure may revert the
	// applied membership to an earlier state.
	if len(held) >= maxClaims {
		maps.DeleteFunc(held, func(id uint64, _ string) bool { return named[id] || removed(id) })
	}
	if len(held) >= maxClaims {
		return fmt.Errorf("too many members are already joining (%d)", len(held))
	}
	held[id] = by
	if b, err = json.Marshal(held); err != nil {
		return err
	}
	return datadir.ReplaceFile(c.fs, c.dir, datadir.Claims, b)
}

// claim asks the other voters to record that this host takes the member ID id. A majority of them
// must record the claim.
func claim(ctx context.Context, cfg *Config, infos []Info, id uint64) error {
	by, err := joinerName(cfg)
	if err != nil {
		return err
	}
	// Only the first voter checks the fit, so that a refusal leaves the ID free for a larger host.
	// It must not be one that has yet to apply a compaction.
	next := Request{Claim: id, Visitor: by, Memory: cfg.MemoryWithSwap, Volume: cfg.volume()}
	if next.Memory > 0 || next.Volume > 0 {
		next.QuorumNeeds = lacksQuorum(infos, id)
		infos = slices.Clone(infos)
		slices.SortStableFunc(infos, func(a, b Info) int { return cmp.Compare(b.Index, a.Index) })
	}
	voters := map[uint64]bool{} // maps each voter's ID to whether it was sent the claim
	for _, m := range mostAdvanced(infos).Members {
		if !m.IsLearner && m.ID != id {
			voters[m.ID] = false
		}
	}
	recorded, errs := 0, []error(nil)
	for _, info := range infos {
		if asked, ok := voters[info.Self]; !ok || asked {
			continue
		}
		voters[info.Self] = true
		request, err := json.Marshal(next)
		if err != nil {
			return err
		}
		a, err := sendRequest(ctx, cfg, info.At, request)
		if err == nil {
			next.Memory, next.Volume = 0, 0
		}
		switch {
		case err == nil && a.Final && strings.HasPrefix(a.Error, ErrTooLarge.Error()):
			if next.QuorumNeeds { // a removal could not be committed
				return fmt.Errorf("%w: %s", errDenied, a.Error)
			}
			return fmt.Errorf("%w: %s, or undo its addition with `muster ctl member remove %s`",
				errDenied, a.Error, membership.FormatID(id))
		case err == nil && a.Final:
			return fmt.Errorf("member %s: %w (%s)", membership.FormatID(id), ErrLostData, a.Error)
		case err == nil && a.Error == "":
			recorded++
		default:
			errs = append(errs, cmp.Or(err, errors.New(a.Error)))
		}
	}
	if simbug.On(simbug.JoinUnvouched) {
		return nil
	}
	if need := len(voters)/2 + 1; recorded < need && len(voters) > 0 {
		errs = append([]error{fmt.Errorf("member %s: %w (%d of the required %d voters confirmed the member ID)", membership.FormatID(id), ErrTooFewPeers, recorded, need)}, errs...)
		return errors.Join(errs...)
	}
	return nil
}

// lacksQuorum reports whether the voters that responded with infos are no quorum without member id.
func lacksQuorum(infos []Info, id uint64) bool {
	voters, running := 0, 0
	for _, m := range mostAdvanced(infos).Members {
		if m.IsLearner {
			continue
		}
		voters++
		if m.ID != id && slices.ContainsFunc(infos, func(i Info) bool { return i.Self == m.ID }) {
			running++
		}
	}
	return running <= voters/2
}

// errDataDir marks local disk errors, which are not retried.
var errDataDir = errors.New("data directory")

// joinerName returns this host's random name, which persists until its log is created.
func joinerName(cfg *Config) (string, error) {
	b, err := datadir.ReadFile(cfg.FS, filepath.Join(cfg.Dir, datadir.Joiner))
	if errors.Is(err, os.ErrNotExist) || err == nil && len(b) == 0 {
		b = []byte(rand.Text())
		err = datadir.ReplaceFile(cfg.FS, cfg.Dir, datadir.Joiner, b)
	}
	// The previous process may have been killed before it synced the directory.
	if err = cmp.Or(err, cfg.FS.SyncDir(cfg.Dir)); err != nil {
		return "", fmt.Errorf("%w: %w", errDataDir, err)
	}
	return string(b), nil
}

// Joined deletes the files that only a joining host has. If the host later loses its log, it gets a
// new random name and counts as a new host.
func Joined(cfg *Config) error {
	for _, name := range []string{datadir.Joiner, datadir.Namesake} {
		err := cfg.FS.Remove(filepath.Join(cfg.Dir, name))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err = errors.Join(err, cfg.FS.SyncDir(cfg.Dir)); err != nil {
			return err
		}
	}
	return nil
}
