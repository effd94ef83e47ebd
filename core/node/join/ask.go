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

// Info is what a member tells one that is about to join.
type Info struct {
	Version int `json:"version"`
	// Level is the cluster's feature level, which a joiner has to speak. The first
	// release doesn't read it: it is refused by an answer whose version it doesn't know.
	Level     machine.Level `json:"level"`
	ClusterID uint64        `json:"cluster"`
	Self      uint64        `json:"self"`  // the member that tells it
	Index     uint64        `json:"index"` // of the entry after which it holds
	// Settled: the log of this member held no later change of the members.
	Settled bool                `json:"settled"`
	Members []membership.Member `json:"members"`
	Removed []uint64            `json:"removed"`
	// Ran: members that told their names later in the log of this member, or that it has heard.
	Ran []uint64 `json:"ran,omitempty"`
	// Admits: this member takes others in, see Config.Admits.
	Admits bool `json:"admits,omitempty"`
	// Claims: this member notes who takes the id of one that was added, see claim.go.
	Claims bool `json:"claims,omitempty"`
	// Visitor is a random name of one that has yet to join and knows nobody, Founder the
	// first of its JoinPeers.
	Visitor string `json:"visitor,omitempty"`
	Founder string `json:"founder,omitempty"`
	// Start is a random name of a member that has its data and is about to start, which says nothing else yet.
	Start string `json:"start,omitempty"`

	At string `json:"-"` // where it was asked
}

// Versions of an Info.
const (
	FirstInfoVersion = 2 // while the first release can join
	InfoVersion      = 3
)

// HasRun reports whether this answer shows that a member has been there.
func (i *Info) HasRun(id uint64) bool {
	named := slices.ContainsFunc(i.Members, func(m membership.Member) bool { return m.ID == id && m.Name != "" })
	return named || slices.Contains(i.Removed, id) || slices.Contains(i.Ran, id)
}

// AskTime is how long members that are up get to say whether this one has been there before.
const AskTime = time.Second

// AskPeers asks the other members in --initial-cluster, and those that their
// answers name, once each. complete: all in --initial-cluster answered. An answer
// that knows no members comes from one that has just joined itself.
func AskPeers(ctx context.Context, cfg *Config) (infos []Info, complete bool, _ error) {
	var flags []Peer
	for _, name := range slices.Sorted(maps.Keys(cfg.InitialCluster)) {
		if name != cfg.Name {
			flags = append(flags, Peer{name, cfg.InitialCluster[name]})
		}
	}
	flags = append(flags, EachURL(cfg.others())...)
	infos, errs := AskAll(ctx, cfg, flags)
	complete = len(infos) == len(flags)
	if infos = Knowing(infos); len(infos) > 0 {
		var unasked []Peer
		for _, m := range newest(infos).Members {
			asked := func(p Peer) bool {
				return slices.ContainsFunc(p.URLs, func(u string) bool { return slices.Contains(m.PeerURLs, u) })
			}
			if !isSelf(cfg, m) && !slices.ContainsFunc(flags, asked) {
				unasked = append(unasked, Peer{membership.FormatID(m.ID), m.PeerURLs})
			}
		}
		more, _ := AskAll(ctx, cfg, unasked)
		infos = append(infos, Knowing(more)...)
	}
	if len(infos) == 0 {
		return nil, false, fmt.Errorf("%w: start them first, or correct the URLs: %w", ErrNoPeer, errors.Join(errs...))
	}
	return infos, complete, nil
}

// Peer is asked at its URLs, one after the other until it answers.
type Peer struct {
	Name string // as an error calls it
	URLs []string
}

// AskAll asks peers at the same time and gives the answers in their order.
func AskAll(ctx context.Context, cfg *Config, peers []Peer) (infos []Info, errs []error) {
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
				info, err := AskOne(ctx, cfg, url)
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

// Knowing leaves out the answers of those that have yet to join.
func Knowing(infos []Info) []Info {
	return slices.DeleteFunc(infos, func(i Info) bool { return len(i.Members) == 0 })
}

// newest is what the member tells that has applied most.
func newest(infos []Info) Info {
	return slices.MaxFunc(infos, func(a, b Info) int { return cmp.Compare(a.Index, b.Index) })
}

// EachURL is to be asked for itself: several may lead to different members.
func EachURL(urls []string) (ask []Peer) {
	for _, u := range urls {
		ask = append(ask, Peer{"a member", []string{u}})
	}
	return ask
}

// AskOne asks whoever is at a URL. What can't be believed is an error.
func AskOne(ctx context.Context, cfg *Config, url string) (Info, error) {
	b, err := cfg.Ask(ctx, url)
	if err != nil {
		return Info{}, err
	}
	var info Info
	if err := json.Unmarshal(b, &info); err != nil {
		return Info{}, err
	}
	if speaks := cmp.Or(cfg.Speaks, machine.Latest); info.Level > speaks || info.Version > InfoVersion {
		return info, fmt.Errorf("%w (the cluster is at feature level %d, this release speaks %d)", ErrTooOld, info.Level, speaks)
	}
	if info.Version < FirstInfoVersion {
		return Info{}, fmt.Errorf("it answers in format %d, this release reads %d and later", info.Version, FirstInfoVersion)
	}
	// What is believed here is written into the log's header for good.
	if _, err := membership.NewSet(info.Members, info.Removed); err != nil {
		return Info{}, fmt.Errorf("its answer makes no sense: %w", err)
	}
	return info, nil
}
