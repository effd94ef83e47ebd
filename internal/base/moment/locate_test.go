package moment

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

var day = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)

// after returns the time that lies the given duration after midnight.
func after(t *testing.T, text string) time.Time {
	t.Helper()
	if text == "" {
		return time.Time{}
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatal(err)
	}
	return day.Add(d)
}

func TestLocate(t *testing.T) {
	const (
		ahead  = "10h 10h1m 18h2m 18h3m 10h4m 10h5m 10h6m"
		behind = "10h 10h1m 2h2m 2h3m 10h4m 10h5m 10h6m"
	)
	for _, c := range []struct {
		name, stamps, at, clock, now string
		least, most                  int
	}{
		{"a steady clock", "1h 2h 3h", "2h", "", "4h", 2, 2},
		{"before the log", "1h 2h", "1m", "", "4h", 0, 0},
		{"skew between leaders", "1h 1h4s 1h1s 1h9s", "1h2s", "", "4h", 1, 1},
		{"a repeated half minute", "1h 1h40s 1h10s 1h50s", "1h20s", "", "4h", 1, 3},
		{"beside a repeated half minute", "1m 1h 1h40s 1h10s 1h50s 3h", "2h", "", "4h", 5, 5},
		{"half a minute ahead", "1h 1h33s 1h36s 1h9s 1h12s", "1h4s", "", "1h15s", 1, 3},
		{"half a minute behind", "1h 59m33s 59m36s 1h9s 1h12s", "1h1s", "", "1h15s", 1, 2},
		{"a pause while it was ahead", "1h 1h72s 1h74s 1h154s 1h86s", "1h3s", "", "1h90s", 1, 3},
		{"a pause while it was behind", "1h 58m52s 1h12s 1h14s 1h86s 1h88s", "1h83s", "", "1h90s", 2, 4},
		{"before it was ahead", ahead, "10h30s", "", "11h", 1, 1},
		{"while it was ahead", ahead, "10h2m30s", "", "11h", 2, 4},
		{"after it was ahead", ahead, "10h5m30s", "", "11h", 6, 6},
		{"a day after it was ahead, or else behind", ahead, "10h5m30s", "", "35h", 2, 6},
		{"a timestamp that it showed while ahead", ahead + " 14h 18h 19h", "18h2m", "", "19h", 3, 9},
		{"years ahead", "10h 50000h 10h4m 10h5m 90h", "10h4m", "", "900h", 3, 3},
		{"ahead before the log starts", "50000h 10h4m 10h5m", "10h4m30s", "", "11h", 2, 2},
		{"still ahead", "10h 18h2m 18h3m", "10h2m30s", "", "10h4m", 1, 3},
		{"before it was behind", behind, "10h30s", "", "11h", 1, 1},
		{"while it was behind", behind, "10h2m30s", "", "11h", 2, 4},
		{"after it was behind", behind, "10h5m30s", "", "11h", 6, 6},
		{"before it was in 1970", "9h 10h -492000h 10h4m", "9h30m", "", "11h", 1, 1},
		{"an age across a jump", "10h 10h5m 18h8m", "17h59m", "18h9m", "10h9m", 0, 2},
		{"an age on a laptop that is behind", "10h 10h1m 10h2m", "10h1m30s", "10h3m", "2h", 2, 2},
		{"an age across a step back", "1h 2h 6h 10h 2h2m", "1h53m", "2h3m", "10h3m", 3, 4},
	} {
		var spans []Span
		for stamp := range strings.FieldsSeq(c.stamps) {
			spans = append(spans, Span{Nanos(after(t, stamp)), Nanos(after(t, stamp))})
		}
		if least, most, _ := Locate(spans, Query{At: after(t, c.at), Clock: after(t, c.clock), Now: after(t, c.now)}); least != c.least || most != c.most {
			t.Errorf("%s: got %d to %d, want %d to %d", c.name, least, most, c.least, c.most)
		}
	}
}

func TestLocateAllowsForAClockThatIsStillBehind(t *testing.T) {
	var spans []Span
	for _, stamp := range []string{"1h", "1h10s", "1h20s"} {
		spans = append(spans, Span{Nanos(after(t, stamp)), Nanos(after(t, stamp))})
	}
	q := Query{At: after(t, "1h85s"), Now: after(t, "2h"), Behind: 70 * time.Second}
	if least, most, stepped := Locate(spans, q); least != 2 || most != 3 || !stepped {
		t.Errorf("got %d to %d, stepped %v; want 2 to 3", least, most, stepped)
	}
}

// The model is the list of the real times. The clock is wrong for up to three periods.
func TestLocateBracketsTheModel(t *testing.T) {
	t.Parallel()
	offsets := []time.Duration{time.Hour, 8 * time.Hour, 3 * 365 * 24 * time.Hour}
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		now := day
		var written []time.Time
		var spans []Span
		var faulty [][2]time.Time
		write := func(n int, offset time.Duration) {
			for range n {
				now = now.Add(time.Duration(1 + r.Int64N(int64(2*time.Minute))))
				written, spans = append(written, now), append(spans, Span{Nanos(now.Add(offset)), Nanos(now.Add(offset))})
			}
		}
		write(20, 0)
		periods := r.IntN(4)
		for range periods {
			from := now
			write(1+r.IntN(2)*r.IntN(200), offsets[r.IntN(len(offsets))]*time.Duration(1-2*r.IntN(2)))
			write(1, 0)
			faulty = append(faulty, [2]time.Time{from, now})
			write(r.IntN(50), 0)
		}
		for range 50 {
			q := Query{At: day.Add(time.Duration(r.Int64N(int64(now.Sub(day))))), Now: now}
			if r.IntN(2) == 0 {
				q.Clock = now
			}
			want, _ := slices.BinarySearchFunc(written, q.At, time.Time.Compare)
			least, most, stepped := Locate(spans, q)
			if want < least || want > most || stepped != (periods > 0) {
				t.Fatalf("seed %d: %+v is after %d spans, got %d to %d, stepped %v", seed, q, want, least, most, stepped)
			}
			// A single fault leaves the times certain that the wrong clock neither covered nor showed.
			if least != most && (periods == 0 || periods == 1 && q.At.After(faulty[0][1]) && !q.Clock.IsZero()) {
				t.Fatalf("seed %d: %+v is needlessly uncertain: %d to %d", seed, q, least, most)
			}
		}
	}
}
