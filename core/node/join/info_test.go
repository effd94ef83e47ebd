package join

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// answers maps each URL to its response.
type answers map[string]Info

// joinerAmong returns the Config of a joiner whose name and URL are both "j".
func joinerAmong(t *testing.T, peers answers) *Config {
	return &Config{
		Name: "j", Dir: "data", FS: emptyDisk(t), InitialCluster: map[string][]string{"j": {"j"}}, Visitor: "visitor",
		RequestTimeout: 3*retryInterval + retryInterval/2, WaitsFor: func(string) {}, Logger: slog.New(slog.DiscardHandler),
		Ask: func(_ context.Context, url string) ([]byte, error) {
			info, ok := peers[url]
			if !ok {
				return nil, errors.New("no response")
			}
			info.Version = cmp.Or(info.Version, InfoVersion)
			return json.Marshal(info)
		},
	}
}

// listOf returns the Info that the given member reports. Its cluster consists of members "a" and
// "b" and those passed as more.
func listOf(self uint64, more ...membership.Member) Info {
	return Info{Self: self, Settled: true, Admits: true, Members: append([]membership.Member{at(1, "a", "a"), at(2, "b", "b")}, more...)}
}

func TestFetchPeersQueriesEachPeerOnce(t *testing.T) {
	newer := listOf(2, at(3, "c", "down", "c", "c2"), at(4, "", "empty"), at(5, "", "j2", "j"))
	newer.Index++
	cfg := joinerAmong(t, answers{"a": listOf(1), "b": newer, "c": listOf(3), "c2": listOf(3), "j": listOf(5), "empty": {}, "new": {}})
	cfg.InitialCluster, cfg.JoinPeers = map[string][]string{"j": {"j", "j2"}, "a": {"down2", "a"}}, []string{"j", "new", "b"}
	infos, complete, err := FetchPeers(t.Context(), cfg)
	var got []string
	for _, i := range infos {
		got = append(got, i.At)
	}
	if !slices.Equal(got, []string{"a", "b", "c"}) || !complete || err != nil {
		t.Errorf("answers from %v, complete: %t, %v", got, complete, err)
	}
	cfg.JoinPeers = append(cfg.JoinPeers, "a")
	if got := cfg.OtherURLs(); !slices.Equal(got, []string{"a", "b", "down2", "new"}) {
		t.Errorf("the others are at %v", got)
	}
}

func TestFetchRejectsUnsupportedInfo(t *testing.T) {
	peers := answers{
		"first": {Version: FirstInfoVersion}, "own": {Level: machine.FirstLevel}, "earlier": {Version: FirstInfoVersion - 1},
		"later": {Version: InfoVersion + 1}, "higher": {Level: machine.FirstLevel + 1}, "senseless": listOf(1, at(1, "a", "a")),
	}
	cfg := joinerAmong(t, peers)
	cfg.Speaks = machine.FirstLevel
	for url := range peers {
		_, err := Fetch(t.Context(), cfg, url)
		if (err == nil) != (url == "first" || url == "own") || errors.Is(err, ErrTooOld) != (url == "later" || url == "higher") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestHasRun(t *testing.T) {
	info := listOf(1, at(3, "", "c"), at(4, "", "d"))
	info.Ran, info.Removed = []uint64{4}, []uint64{5}
	for id, want := range map[uint64]bool{2: true, 3: false, 4: true, 5: true, 6: false} {
		if info.HasRun(id) != want {
			t.Errorf("member %d: want %t", id, want)
		}
	}
}
