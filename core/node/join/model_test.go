package join

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

func emptyDisk(t *testing.T) vfs.FS {
	t.Helper()
	disk := vfs.NewMem()
	if err := vfs.EnsureDir(disk, "data"); err != nil {
		t.Fatal(err)
	}
	return disk
}

// playClaims lets two hosts claim the same member ID while arbitrary members are down. In the
// model, each voter remembers the first host that contacted it. A host gets the ID if it contacts a
// majority of the voters and none of them remembers the other host.
func playClaims(t *testing.T, h *modeltest.History) error {
	const added = 77
	first, _ := h.Next()
	voters := 1 + int(first[0])%5
	h.Logf("%d voters and a learner", voters)
	members := []membership.Member{{ID: added, IsLearner: first[1]%2 == 0}}
	claims, remembers := map[string]*Claims{}, map[string]vfs.FS{}
	for i := range voters + 1 {
		members = append(members, membership.Member{ID: uint64(i + 1), Name: strconv.Itoa(i), IsLearner: i == voters})
		claims[strconv.Itoa(i)] = NewClaims(emptyDisk(t), "data")
	}
	hosts := []vfs.FS{emptyDisk(t), emptyDisk(t)}
	for s, more := h.Next(); more; s, more = h.Next() {
		host, reached, noted, taken := hosts[s[0]%2], map[string]bool{}, 0, false
		var infos []Info
		for i, m := range members[1:] {
			if s[1]>>i&1 == 0 {
				continue
			}
			infos = append(infos, Info{Self: m.ID, At: m.Name, Members: members, Index: 9})
			// A false value simulates a member that goes down after it has returned its Info, but
			// before the claim reaches it.
			reached[m.Name] = (s[2]|s[3])>>i&1 != 0
			if reached[m.Name] && !m.IsLearner && !taken {
				if taken = remembers[m.Name] != nil && remembers[m.Name] != host; !taken {
					remembers[m.Name] = host
					noted++
				}
			}
		}
		if len(infos) == 0 {
			continue
		}
		var want error
		if taken {
			want = ErrLostData
		} else if 2*noted <= voters {
			want = ErrTooFewPeers
		}
		cfg := &Config{FS: host, Dir: "data", Introduce: func(_ context.Context, at string, request []byte) ([]byte, error) {
			if !reached[at] {
				return nil, errors.New("no answer")
			}
			return claims[at].Handle(request, members, func(uint64) bool { return false }), nil
		}}
		// Simulate one member that responds at two URLs. Its first response has an older member
		// list.
		lagging := infos[0]
		lagging.Index, lagging.Members = 5, members[:2]
		err := claim(t.Context(), cfg, append([]Info{lagging}, infos...), added)
		h.Logf("host %d reaches %v: %v", s[0]%2, reached, err)
		if !errors.Is(err, want) {
			return fmt.Errorf("want %s", fmt.Sprint(want))
		}
	}
	return nil
}

func TestOneHostGetsAnIDAsTheModelSays(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 6, Runs: 300}, playClaims, simbug.ClaimForgotten, simbug.JoinUnvouched)
}
