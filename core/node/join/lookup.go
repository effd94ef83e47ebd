package join

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/simbug"
)

func isSelf(cfg *Config, m membership.Member) bool {
	return slices.Equal(slices.Sorted(slices.Values(m.PeerURLs)), slices.Sorted(slices.Values(cfg.InitialCluster[cfg.Name])))
}

// vouchers counts the members that vouch for the newest list that was heard of,
// and those it takes: so many that one of them has in its log the next change of
// the members, should it have been committed, by a majority in which self or
// another host of that id took part. Then it tells a newer list, or that it is not
// settled. Likewise one of them has in its log the name that self told when it
// began to run, if it ever did; see ranHere.
//
// Of two voters the other one counts even if it is not settled: nothing was ever
// committed without it, and the change may be waiting for just this member to start.
func vouchers(infos []Info, self uint64) (have, need int) {
	voters := map[uint64]bool{} // and whether they vouch
	for _, m := range newest(infos).Members {
		if !m.IsLearner {
			voters[m.ID] = false
		}
	}
	two := len(voters) == 2
	for _, info := range infos {
		if vouched, ok := voters[info.Self]; ok && !vouched && (info.Settled || two) && info.Self != self {
			voters[info.Self] = true
			have++
		}
	}
	return have, (len(voters) + 1) / 2
}

// ranHere reports whether somebody knows that this member has run. Its list may not
// show it yet: it is that of a checkpoint until the log is replayed.
func ranHere(infos []Info, id uint64) bool {
	return slices.ContainsFunc(infos, func(i Info) bool { return slices.Contains(i.Ran, id) })
}

const askAgain = 250 * time.Millisecond

// LookUp finds out who this member is and which cluster it joins. A peer may
// lag behind the one that took 'member add', so a cluster that doesn't know of
// this member is asked once more; peers that don't answer, until the request
// time-out.
func LookUp(ctx context.Context, cfg *Config) (self membership.Member, info Info, _ error) {
	if len(cfg.InitialCluster[cfg.Name]) == 0 {
		return self, info, fmt.Errorf("member name %q does not stand in --initial-cluster: add it, or correct --name", cfg.Name)
	}
	if len(cfg.InitialCluster) == 1 && len(cfg.JoinPeers) == 0 {
		return self, info, errors.New("--initial-cluster names nobody but this member: to join a cluster, name its members too")
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.RequestTimeout)
	defer cancel()
	retry := time.NewTicker(askAgain)
	defer retry.Stop()
	for asked := 1; ; asked++ {
		infos, complete, err := AskPeers(ctx, cfg)
		if err == nil {
			self, info, err = FindSelf(cfg, infos)
		}
		if err == nil && len(cfg.JoinPeers) == 0 { // who joins by itself has an id that nobody else was given
			err = claim(ctx, cfg, infos, self.ID)
		}
		final := errors.Is(err, ErrLostData) || errors.Is(err, ErrOtherName) || errors.Is(err, ErrTooOld) || errors.Is(err, ErrTwoClusters) || errors.Is(err, errDataDir) ||
			errors.Is(err, ErrNotAdded) && complete && asked > 1
		if err == nil || final || ctx.Err() != nil {
			return self, info, err
		}
		why := strings.ReplaceAll(err.Error(), "\n", "; ")
		cfg.WaitsFor("it asks the members to join them: " + why)
		cfg.Logger.Info("cannot join yet; asking the peers again", "reason", why)
		select {
		case <-ctx.Done():
			return self, info, err
		case <-retry.C:
		}
	}
}

// FindSelf looks for the member that was added with this one's peer URLs.
func FindSelf(cfg *Config, infos []Info) (membership.Member, Info, error) {
	info := newest(infos)
	for _, other := range infos {
		if a, b := info.ClusterID, other.ClusterID; a != b {
			return membership.Member{}, info, fmt.Errorf("%w: %s and %s; correct --initial-cluster", ErrTwoClusters, membership.FormatID(a), membership.FormatID(b))
		}
	}
	own := strings.Join(slices.Sorted(slices.Values(cfg.InitialCluster[cfg.Name])), ",")
	i := slices.IndexFunc(info.Members, func(m membership.Member) bool { return isSelf(cfg, m) })
	if i < 0 {
		return membership.Member{}, info, fmt.Errorf("%w (own URLs: %s; known: %s)", ErrNotAdded, own, peerURLs(info.Members))
	}
	m := info.Members[i]
	if len(cfg.JoinPeers) > 0 && m.Name == "" && m.ID != visitorID(cfg.InitialCluster[cfg.Name], cfg.Visitor) {
		return m, info, fmt.Errorf("%w (member %s may have run before it told its name)", ErrNotAdded, membership.FormatID(m.ID))
	}
	if ranHere(infos, m.ID) && m.Name == "" {
		return m, info, fmt.Errorf("member %s: %w", membership.FormatID(m.ID), ErrLostData)
	}
	have, need := vouchers(infos, m.ID)
	if simbug.On(simbug.JoinUnvouched) {
		need = 0
	}
	if have < need {
		return m, info, fmt.Errorf("member %s: %w (%d of the %d that it takes answered)", membership.FormatID(m.ID), ErrTooFewPeers, have, need)
	}
	switch m.Name {
	case "":
		return m, info, nil
	case cfg.Name:
		return m, info, fmt.Errorf("member %s (%q): %w", membership.FormatID(m.ID), m.Name, ErrLostData)
	}
	return m, info, fmt.Errorf("%s belongs to member %s, which runs under the name %q: %w", own, membership.FormatID(m.ID), m.Name, ErrOtherName)
}

func peerURLs(members []membership.Member) string {
	var all []string
	for _, m := range members {
		all = append(all, m.PeerURLs...)
	}
	return strings.Join(all, ",")
}
