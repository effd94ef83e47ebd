package replay

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/internal/base/moment"
)

const year = 365 * 24 * time.Hour

// A misdated archive has writes that are ten seconds apart, and ends at present.
type misdated struct {
	*replaytest.History
	written []time.Time // the real times, from revision 2 on
}

// misdate returns an archive of n writes, of which those from first to last are off by offset.
func misdate(t *testing.T, r *rand.Rand, n, first, last int, offset time.Duration) misdated {
	h := misdated{History: replaytest.NewAt(t, time.Now().Add(-time.Duration(n+1)*10*time.Second))}
	h.Base()
	now := h.Now
	for i := range n {
		now = now.Add(10 * time.Second)
		h.Now, h.written = now, append(h.written, now)
		if first <= i && i <= last {
			h.Now = now.Add(offset)
		}
		h.Entry(put("k", strconv.Itoa(i)))
		if r.IntN(8) == 0 {
			h.Base()
		}
		if r.IntN(3) == 0 || i == n-1 {
			h.Segment()
		}
	}
	return h
}

// justAfter returns a time at which the cluster had the given revision.
func (h misdated) justAfter(rev int64) moment.Moment {
	return moment.Moment{Time: h.written[rev-2].Add(time.Second)}
}

func TestATimeRestoresAsInTheModelOrNamesTheChoices(t *testing.T) {
	t.Parallel()
	choices := regexp.MustCompile(`give revision (\d+), revision (\d+) or`)
	for seed, offset := range []time.Duration{8 * time.Hour, -8 * time.Hour, 3 * year, -50 * year, 2 * time.Minute, -2 * time.Minute} {
		r := rand.New(rand.NewPCG(uint64(seed), 0))
		first := 2 + r.IntN(5)
		last := first + seed%3*7
		h := misdate(t, r, 26, first, last, offset)
		for rev := int64(2); rev < 27; rev++ {
			res, _, err := restore(t, h.History, h.justAfter(rev))
			if err == nil {
				if got := res.View.KV.Rev(); got != rev {
					t.Errorf("offset %v: got revision %d, want %d", offset, got, rev)
				}
				continue
			}
			m := choices.FindStringSubmatch(err.Error())
			if m == nil || offset.Abs() > time.Hour && (rev < int64(first)+1 || rev > int64(last)+2) {
				t.Fatalf("offset %v for revisions %d to %d: revision %d: %v", offset, first+2, last+2, rev, err)
			}
			least, _ := strconv.ParseInt(m[1], 10, 64)
			if most, _ := strconv.ParseInt(m[2], 10, 64); rev < least || rev > most {
				t.Errorf("offset %v: revision %d is not among the choices: %v", offset, rev, err)
			}
		}
	}
}

func TestTimesStillWorkWhenAllNamesAreInTheFuture(t *testing.T) {
	t.Parallel()
	h := misdate(t, rand.New(rand.NewPCG(1, 0)), 4, 1, 1, 3*year)
	h.Entry(put("lost", ""))
	h.NewTimeline()
	h.Base()
	h.Entry(put("a", ""))
	at := instant(h.Now.UnixNano())
	h.Entry(put("b", ""))
	h.Segment()
	if res, _ := mustRestore(t, h.History, at, hashAt(h.History, 7)); !res.Time.Equal(at.Time) || !res.WrongClock {
		t.Errorf("reached %v, WrongClock %v; want %v", res.Time, res.WrongClock, at)
	}
	mustRestore(t, h.History, h.justAfter(4), hashAt(h.History, 4))
	_, _, err := restore(t, h.History, instant(h.Now.UnixNano()+1))
	wantError(t, err, archive.ErrTooLate, "revision 8")
}

func TestLogSelectsByTheRealTimes(t *testing.T) {
	t.Parallel()
	for _, offset := range []time.Duration{8 * time.Hour, -8 * time.Hour} {
		h := misdate(t, rand.New(rand.NewPCG(1, 0)), 9, 2, 3, offset)
		for _, c := range []struct {
			since, until moment.Moment
			want         string
		}{
			{h.justAfter(2), h.justAfter(7), "3 4 5 6 7"},
			{h.justAfter(7), newest, "8 9 10"},
			{h.justAfter(8), moment.Moment{Time: time.Now()}, "9 10"},
			{moment.Moment{Time: h.written[7].Add(time.Millisecond)}, newest, "9 10"},
		} {
			if got, _, err := outline(t, h.History, c.since, c.until); err != nil || got != c.want {
				t.Errorf("offset %v, from %v to %v: got %q, %v; want %q", offset, c.since, c.until, got, err, c.want)
			}
		}
		if got, _, err := outline(t, h.History, h.justAfter(4), newest); !errors.Is(err, ErrClock) {
			t.Errorf("offset %v: a time within the fault gives %q, %v", offset, got, err)
		}
	}
}

func TestASearchReadsOnlyNearbySegmentsAndStalls(t *testing.T) {
	var segments []archive.Segment
	for i, stamp := range []int64{1, 2, 3, 4, 5, 6, 7, 7, 8, 9} {
		segments = append(segments, archive.Segment{First: uint64(i), Time: stamp, Size: searchBytes})
	}
	var got []uint64
	for _, s := range chooseSegments(segments, 0, 2) {
		got = append(got, s.First)
	}
	if fmt.Sprint(got) != "[1 2 6 7 8]" {
		t.Errorf("got %v", got)
	}
}

func TestAResultFromTheFutureDoesNotHideAFailure(t *testing.T) {
	h, bases, segments := chains(t, 1)
	mark := archive.Verification{Timeline: h.Timeline, BaseIndex: bases[0].Index, LastIndex: bases[0].Index, Time: time.Now().Add(year), OK: true}
	if err := h.Vault.MarkVerified(t.Context(), mark); err != nil {
		t.Fatal(err)
	}
	h.Damage(segments[1].Name())
	_, err := Verify(t.Context(), h.Vault, VerifyOptions{})
	wantError(t, err, ErrFailed)
	if list, err := h.Vault.Verifications(t.Context()); err != nil || archive.LastResults(list)[h.Timeline].OK {
		t.Errorf("the results are %v, %v", list, err)
	}
}
