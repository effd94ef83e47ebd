package reqstats

import (
	"strconv"
	"testing"
	"time"
)

func TestAMeterCountsOnlyWhileItIsRead(t *testing.T) {
	var m Meter
	start := time.Unix(1000, 0)
	if m.On() {
		t.Fatal("a new meter is on")
	}
	m.Read(start)
	for port := range 10 {
		m.Add(start, "ann", "192.0.2.1:"+strconv.Itoa(port), []byte("/app/db/host"), Counts{Requests: 1})
	}
	// Read twice in quick succession. Both reads must cover the same time window.
	for _, after := range []time.Duration{2 * time.Second, 2100 * time.Millisecond} {
		got, over := m.Read(start.Add(after))
		for i, c := range []Counts{got.Total, got.Users["ann"], got.Clients["192.0.2.1"], got.Prefixes[0]["/app/"], got.Prefixes[4]["/app/db/"]} {
			if c.Requests != 5 || over != 2*time.Second {
				t.Errorf("after %v, count %d: %v a second over %v, want 5 over 2s", after, i, c.Requests, over)
			}
		}
	}
	m.Add(start.Add(2*Linger), "", "", nil, Counts{})
	if m.On() {
		t.Error("the meter stays on without a reader")
	}
}

func TestTablesAreBoundedAndTheTotalIsNot(t *testing.T) {
	var tally Tally
	for i := range 2 * maxRows {
		tally.Add("", "", []byte("/app/"+strconv.Itoa(i)+"/k"), Counts{Requests: 1})
	}
	if rows, app := len(tally.Prefixes[1]), tally.Prefixes[0]["/app/"]; rows != maxRows || app != tally.Total || app.Requests != 2*maxRows {
		t.Errorf("%d rows, /app/ %+v, total %+v", rows, app, tally.Total)
	}
}
