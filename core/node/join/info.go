package join

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// Info is a member's description of its cluster. It is sent to hosts that want to become members.
type Info struct {
	Version int `json:"version"`
	// Level is the cluster's feature level, which a joiner must support.
	Level     machine.Level `json:"level"`
	ClusterID uint64        `json:"cluster"`
	Self      uint64        `json:"self"`  // the responding member
	Index     uint64        `json:"index"` // the responder's applied index
	// History is the history ID, if that is known.
	History string `json:"history,omitempty"`
	// Restored is true if the responder started with restored data, or alone in a cluster that it
	// did not bootstrap alone.
	Restored bool `json:"restored,omitempty"`
	// Settled is true if the responder's log has no unapplied membership change.
	Settled bool                `json:"settled"`
	Members []membership.Member `json:"members"`
	Removed []uint64            `json:"removed"`
	// Ran lists the members that are known to have run, even if the field Members does not show
	// that yet. The responder knows this if a member's name is in its unapplied log, or if the
	// member has sent it a message.
	Ran []uint64 `json:"ran,omitempty"`
	// Admits is true if the responder accepts self-joining members; see node.Config.Admits.
	Admits bool `json:"admits,omitempty"`
	// Heard is set by a leader. It lists the members that have not been silent for long enough to
	// count as dead.
	Heard []uint64 `json:"heard,omitempty"`
	// Visitor and Founder are set by a responder that has not joined yet. Visitor is the
	// responder's random name, and Founder is the first URL in its JoinPeers.
	Visitor string `json:"visitor,omitempty"`
	Founder string `json:"founder,omitempty"`
	// Start is a random ID set by a responder that has data but is still starting. Such a response
	// has no other field except Version.
	Start string `json:"start,omitempty"`

	At string `json:"-"` // the URL that was queried
}

// Values of Info.Version.
const (
	FirstInfoVersion = 2 // sent by a host that is not serving yet, and at the first feature level
	InfoVersion      = 3
)

// HasRun reports whether this Info shows that the member with the given ID has ever run.
func (i *Info) HasRun(id uint64) bool {
	named := slices.ContainsFunc(i.Members, func(m membership.Member) bool { return m.ID == id && m.Name != "" })
	return named || slices.Contains(i.Removed, id) || slices.Contains(i.Ran, id)
}

// ProbeTimeout is how long a starting member waits for its peers to return their Info.
const ProbeTimeout = time.Second

// FetchPeers queries the other members that the command-line flags name. It then queries any
// further members that their responses name. It omits responses that list no members, which come
// from peers that have no state yet. The result "complete" is true if all members named in the
// flags responded.
func FetchPeers(ctx context.Context, cfg *Config) (infos []Info, complete bool, _ error) {
	var flags []Peer
	for _, name := range slices.Sorted(maps.Keys(cfg.InitialCluster)) {
		if name != cfg.Name {
			flags = append(flags, Peer{name, cfg.InitialCluster[name]})
		}
	}
	flags = append(flags, EachURL(cfg.otherJoinPeers())...)
	infos, errs := FetchAll(ctx, cfg, flags)
	complete = len(infos) == len(flags)
	if infos = WithMembers(infos); len(infos) > 0 {
		var remaining []Peer
		for _, m := range mostAdvanced(infos).Members {
			queried := func(p Peer) bool {
				return slices.ContainsFunc(p.URLs, func(u string) bool { return slices.Contains(m.PeerURLs, u) })
			}
			if !isSelf(cfg, m) && !slices.ContainsFunc(flags, queried) {
				remaining = append(remaining, Peer{membership.FormatID(m.ID), m.PeerURLs})
			}
		}
		more, _ := FetchAll(ctx, cfg, remaining)
		infos = append(infos, WithMembers(more)...)
	}
	if len(infos) == 0 {
		return nil, false, fmt.Errorf("%w: start the peers first, or correct their URLs: %w", ErrNoPeer, errors.Join(errs...))
	}
	return infos, complete, nil
}

// A Peer is a member to query. Its URLs are tried in order until one responds.
type Peer struct {
	Name string // used in error messages
	URLs []string
}

// FetchAll queries peers concurrently and returns the responses in the order of peers.
func FetchAll(ctx context.Context, cfg *Config, peers []Peer) (infos []Info, errs []error) {
	type answer struct {
		info Info
		errs []error
		ok   bool
	}
	answers := make([]answer, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() {
			a := &answers[i]
			for _, url := range p.URLs {
				info, err := Fetch(ctx, cfg, url)
				if err == nil {
					a.info, a.ok = info, true
					a.info.At = url
					return
				}
				a.errs = append(a.errs, fmt.Errorf("%s at %s: %w", p.Name, url, err))
			}
		})
	}
	wg.Wait()
	for _, a := range answers {
		if a.ok {
			infos = append(infos, a.info)
		}
		errs = append(errs, a.errs...)
	}
	return infos, errs
}

// WithMembers removes from infos the responses that list no members.
func WithMembers(infos []Info) []Info {
	return slices.DeleteFunc(infos, func(i Info) bool { return len(i.Members) == 0 })
}

// mostAdvanced returns the Info with the highest applied index.
func mostAdvanced(infos []Info) Info {
	return slices.MaxFunc(infos, func(a, b Info) int { return cmp.Compare(a.Index, b.Index) })
}

// EachURL returns one Peer per URL, because the URLs may reach different members.
func EachURL(urls []string) (peers []Peer) {
	for _, u := range urls {
		peers = append(peers, Peer{"a member", []string{u}})
	}
	return peers
}

// Fetch returns the validated Info of the member at url.
func Fetch(ctx context.Context, cfg *Config, url string) (Info, error) {
	b, err := cfg.Ask(ctx, url)
	if err != nil {
		return Info{}, err
	}
	var info Info
	if err := json.Unmarshal(b, &info); err != nil {
		return Info{}, err
	}
	if speaks := cmp.Or(cfg.Speaks, machine.Latest); info.Level > speaks || info.Version > InfoVersion {
		return info, fmt.Errorf("%w (the cluster is at feature level %d, but this release supports only up to %d)", ErrTooOld, info.Level, speaks)
	}
	if info.Version < FirstInfoVersion {
		return Info{}, fmt.Errorf("the peer responded in format %d, but this release requires %d or later", info.Version, FirstInfoVersion)
	}
	// Validate the response, because its IDs are written permanently to the log's header.
	if _, err := membership.NewSet(info.Members, info.Removed); err != nil {
		return Info{}, fmt.Errorf("invalid member list in the peer's response: %w", err)
	}
	return info, nil
}
