package join

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/transport"
)

// Errors that prevent a member from adding itself to a cluster.
var (
	ErrNotAdmitted = errors.New("none of the responding members accepts --join: configure all members with peer certificates (--peer-client-cert-auth) or the same --join-token-file, " +
		"or add this member with `muster ctl member add` and start it with --initial-cluster-state=existing")
	ErrNoCluster = errors.New("no cluster member has responded yet")
	ErrTwoLists  = errors.New("the members disagree on the first URL in --join, which selects the member that bootstraps the cluster: use the same --join list on all members")
)

// Seek waits until the cluster has added this member, and then returns false. If this member must
// bootstrap the cluster instead, Seek returns true.
func Seek(ctx context.Context, cfg *Config) (bootstraps bool, err error) {
	if len(cfg.InitialCluster[cfg.Name]) == 0 {
		return false, fmt.Errorf("member name %q is not in --initial-cluster: add it, or correct --name", cfg.Name)
	}
	if cfg.Visitor == "" {
		cfg.Visitor = rand.Text()
	}
	info, err := JoinerInfo(cfg.Visitor, cfg.JoinPeers[0])
	if err != nil {
		return false, err
	}
	defer transport.ServeInfo(ctx, cfg.PeerListeners, cfg.Tokens, info)()
	retry := time.NewTicker(retryInterval)
	defer retry.Stop()
	for lastReason := ""; ; {
		bootstraps, err := seekOnce(ctx, cfg)
		if err == nil || ctx.Err() != nil || cfg.SeekOnce {
			return bootstraps, err
		}
		for _, final := range []error{ErrTooOld, ErrOtherName, ErrTwoClusters, ErrTwoLists, ErrNotAdmitted, errDenied} {
			if errors.Is(err, final) {
				return false, err
			}
		}
		if reason := strings.ReplaceAll(err.Error(), "\n", "; "); reason != lastReason {
			lastReason = reason
			cfg.WaitsFor("looking for the cluster: " + reason)
			cfg.Logger.Info("looking for the cluster", "peers", cfg.JoinPeers, "waits-for", reason)
		}
		select {
		case <-ctx.Done():
		case <-retry.C:
		}
	}
}

func seekOnce(ctx context.Context, cfg *Config) (bootstraps bool, err error) {
	infos, errs := FetchAll(ctx, cfg, EachURL(cfg.otherJoinPeers()))
	members := WithMembers(slices.Clone(infos))
	if len(members) == 0 {
		others, _ := FetchAll(ctx, cfg, EachURL(cfg.JoinOthers))
		if members = WithMembers(slices.Clone(others)); len(members) == 0 {
			return cfg.mayBootstrap(append(infos, others...), errs)
		}
		if !slices.Contains(cfg.JoinPeers, members[0].At) {
			cfg.JoinPeers = append(slices.Clip(cfg.JoinPeers), members[0].At)
		}
	}
	all, _, err := FetchPeers(ctx, cfg)
	if err == nil {
		_, _, err = FindSelf(cfg, all)
	}
	if !errors.Is(err, ErrNotAdded) && !errors.Is(err, ErrLostData) {
		return false, err
	}
	namesake := slices.ContainsFunc(mostAdvanced(all).Members, func(m membership.Member) bool { return m.Name == cfg.Name && !isSelf(cfg, m) })
	if _, err := datadir.ReadFile(cfg.FS, filepath.Join(cfg.Dir, datadir.Namesake)); namesake && err == nil {
		return false, errStillNamesake
	}
	err = ErrNotAdmitted
	for _, m := range members {
		if !m.Admits {
			continue
		}
		if err = requestJoin(ctx, cfg, m.At); err == nil {
			// Return an error so that Seek retries and looks up the new ID.
			return false, fmt.Errorf("%w (the join request was just accepted; retrying to get the new member ID)", ErrNotAdded)
		}
		if errors.Is(err, errDenied) {
			if namesake && strings.Contains(err.Error(), ErrNameTaken.Error()) {
				err = errors.Join(err, datadir.ReplaceFile(cfg.FS, cfg.Dir, datadir.Namesake, nil))
			}
			return false, err
		}
	}
	if errors.Is(err, ErrNotAdmitted) {
		return false, err
	}
	return false, errors.Join(err, adviseOnDown(cfg, all))
}

// adviseOnDown returns an error for each member that did not respond, except the one whose place
// this member takes. A cluster may admit no further member until those are back or removed.
func adviseOnDown(cfg *Config, infos []Info) error {
	var errs []error
	for _, m := range mostAdvanced(infos).Members {
		if m.Name == cfg.Name || isSelf(cfg, m) || slices.ContainsFunc(infos, func(i Info) bool { return i.Self == m.ID }) {
			continue
		}
		id := membership.FormatID(m.ID)
		advice := fmt.Sprintf("member %s at %s does not respond: if it is gone for good, run `muster ctl member remove %s`", cmp.Or(m.Name, id), peerURLs([]membership.Member{m}), id)
		if m.Started() {
			advice += fmt.Sprintf(", or replace it by starting this member with an empty --data-dir and --name %s, or with a token for that name", m.Name)
		}
		errs = append(errs, errors.New(advice))
	}
	return errors.Join(errs...)
}

// mayBootstrap reports whether this member should bootstrap the cluster. It is called when no peer
// knows of an existing cluster.
func (c *Config) mayBootstrap(infos []Info, errs []error) (bool, error) {
	first, visitors := c.JoinPeers[0], map[string]bool{c.Visitor: true}
	for _, i := range infos {
		visitors[i.Visitor] = true
		switch {
		// The peer has already joined a cluster and is waiting to receive its state.
		case i.Visitor == "":
			return false, ErrNoCluster
		case i.Visitor != c.Visitor && i.Founder != first:
			return false, fmt.Errorf("%w (the peer lists %s first, but this member lists %s first)", ErrTwoLists, i.Founder, first)
		}
	}
	switch own := slices.Contains(c.InitialCluster[c.Name], first); {
	case len(errs) > 0:
		return false, fmt.Errorf("%w: %w", ErrNoCluster, errors.Join(errs...))
	case c.Join:
		return false, fmt.Errorf("%w; with --initial-cluster-state=existing this member does not bootstrap a cluster", ErrNoCluster)
	case !own:
		return false, fmt.Errorf("%w; waiting for the member at %s, the first URL in --join, to bootstrap the cluster", ErrNoCluster, first)
	case len(visitors) < c.JoinExpect:
		return false, fmt.Errorf("%w; %d of the %d members in --join-expect have responded", ErrNoCluster, len(visitors), c.JoinExpect)
	}
	return true, nil
}

// A Request asks a member to admit a joiner, or to record a joiner's claim to a member ID.
type Request struct {
	Name    string `json:"name"`
	Visitor string `json:"visitor"` // the random name that the joiner also reports in its Info
	// Claim, if not 0, is the ID of an already added member. The sender then asks to use that ID,
	// rather than to join as a new member. See claim.go.
	Claim uint64 `json:"claim,omitempty"`
	// Memory and Volume, if not 0, ask the member to check that its store fits in this many bytes.
	Memory int64 `json:"memory,omitempty"`
	Volume int64 `json:"volume,omitempty"`
	// QuorumNeeds is set if the cluster can commit nothing until the sender runs.
	QuorumNeeds bool `json:"quorum_needs,omitempty"`
}

type response struct {
	Error string `json:"error,omitempty"`
	Final bool   `json:"final,omitempty"` // retrying will not help
}

var errDenied = errors.New("the cluster rejected this member")

// errStillNamesake keeps a refused member, which a supervisor may restart for months, from taking
// the place of a healthy one that merely reboots.
var errStillNamesake = fmt.Errorf("%w before, because a member with its name was running: remove that member with `muster ctl member remove`, or choose a different --name", errDenied)

func requestJoin(ctx context.Context, cfg *Config, url string) error {
	request, err := json.Marshal(Request{
		Name: cfg.Name, Visitor: cfg.Visitor, Memory: cfg.MemoryWithSwap, Volume: cfg.volume(),
	})
	if err != nil {
		return err
	}
	cfg.Logger.Debug("requesting to join the cluster", "member", url)
	a, err := sendRequest(ctx, cfg, url, request)
	switch {
	case err != nil:
		return err
	case a.Error == "":
		return nil
	case a.Final:
		return fmt.Errorf("%w: %s", errDenied, a.Error)
	}
	return errors.New(a.Error)
}

// sendRequest sends an encoded Request to the member at url and returns its response.
func sendRequest(ctx context.Context, cfg *Config, url string, request []byte) (a response, err error) {
	b, err := cfg.Introduce(ctx, url, request)
	if err == nil {
		err = json.Unmarshal(b, &a)
	}
	if err != nil {
		return a, fmt.Errorf("%s: %w", url, err)
	}
	return a, nil
}

// JoinerInfo returns the encoded Info of a member that has not joined yet.
func JoinerInfo(visitor, founder string) ([]byte, error) {
	return json.Marshal(Info{Version: FirstInfoVersion, Visitor: visitor, Founder: founder})
}
