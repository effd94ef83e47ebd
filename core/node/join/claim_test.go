package join

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

// An acknowledged claim survives a power failure, even if a restarted process acknowledged it.
func TestAcknowledgedClaimIsDurable(t *testing.T) {
	claim := func(fs vfs.FS, by string) error {
		return NewClaims(fs, "data").record(7, by, nil, func(uint64) bool { return false })
	}
	errCut := errors.New("power cut")
	rng := rand.New(rand.NewPCG(1, 1))
	for first := 1; ; first++ {
		ended := false
		for second := 1; ; second++ {
			disk := vfs.NewMem()
			if err := vfs.EnsureDir(disk, "data"); err != nil {
				t.Fatal(err)
			}
			noted, n := false, 0
			// Kill two successive processes, each at the given I/O operation.
			for _, cut := range []int{first, second} {
				n = 0
				err := claim(vfs.NewFault(disk, func(vfs.Op) error {
					if n++; n >= cut {
						return errCut
					}
					return nil
				}), "first")
				if err != nil && !errors.Is(err, errCut) {
					t.Fatal(err)
				}
				noted = noted || err == nil
				ended = ended || cut == first && n < first
				disk.Kill()
			}
			if err := claim(disk.Crash(rng, vfs.CrashDrop), "second"); noted && !errors.Is(err, ErrLostData) {
				t.Fatalf("cut at I/O %d and %d: the first claim was recorded, but the second host got %v", first, second, err)
			}
			if n < second {
				break
			}
		}
		if ended {
			break
		}
	}
}

func TestOnlyObsoleteClaimsArePrunedAndOnlyWhenFull(t *testing.T) {
	const noted, refused, later = "noted", "refused", "later"
	disk := emptyDisk(t)
	// Member 1 has run before, and member 2 was removed. If the parameter "knows" is false, the
	// voter has forgotten both facts, as it may after a power failure.
	ask := func(id uint64, by string, knows bool, want string) {
		t.Helper()
		members := []membership.Member{at(3, "")}
		if knows {
			members = append(members, at(1, "a"))
		}
		request, _ := json.Marshal(Request{Claim: id, Visitor: by})
		var a response
		json.Unmarshal(NewClaims(disk, "data").Handle(request, members, func(id uint64) bool { return knows && id == 2 }), &a)
		if (a.Error == "") != (want == noted) || a.Final != (want == refused) {
			t.Fatalf("%s claims %d: %+v, want %s", by, id, a, want)
		}
	}
	for id := range uint64(maxClaims) {
		ask(id+1, "first", id >= 2, noted)
	}
	for _, id := range []uint64{1, 2} {
		ask(id, "first", true, refused)
		ask(id, "second", false, refused)
	}
	ask(100, "first", false, later)
	ask(100, "first", true, noted)
	ask(101, "first", true, noted)
	ask(102, "first", true, later)
	ask(3, "second", true, refused)
	ask(3, "first", true, noted)
	if err := datadir.ReplaceFile(disk, "data", datadir.Claims, []byte("damaged")); err != nil {
		t.Fatal(err)
	}
	ask(3, "second", true, later)
}

func TestAHostKeepsItsNameOverAPowerCutUntilItHasJoined(t *testing.T) {
	cfg, rng := joinerAmong(t, nil), rand.New(rand.NewPCG(1, 1))
	after := func(err error) string {
		t.Helper()
		cfg.FS = cfg.FS.(*vfs.Mem).Crash(rng, vfs.CrashDrop)
		name, nameErr := joinerName(cfg)
		if err := errors.Join(err, nameErr); err != nil || name == "" {
			t.Fatalf("named %q: %v", name, err)
		}
		return name
	}
	first := after(Joined(cfg))
	if second, third := after(nil), after(Joined(cfg)); second != first || third == first {
		t.Errorf("the random name is %s at first, %s after a power cut and %s after joining", first, second, third)
	}
	after(datadir.ReplaceFile(cfg.FS, cfg.Dir, datadir.Joiner, nil))
}
