package budget

import (
	"strconv"
	"testing"
)

const streamBytes = 26 << 10

// smallProcess returns a function that opens a stream in a process of 256 MiB. No collection
// happens, so the live memory never shows the streams.
func smallProcess(live int64) (b *Budget, open func(Client) (*Tab, bool)) {
	b = New(3 << 20)
	b.tally = newTally(256<<20, func() (uint64, int64) { return 1, live })
	ledger := b.NewLedger(1)
	return b, func(c Client) (*Tab, bool) {
		tab := ledger.Open(NewAllowance(1<<20), func() string { return Unbounded }).For(c)
		return tab, tab.Take(streamBytes)
	}
}

func TestALeakLeavesMemoryForOtherClients(t *testing.T) {
	for name, c := range map[string]struct {
		leak   func(n int) Client
		victim Client
	}{
		"one connection":    {func(int) Client { return Client{Conn: "a"} }, Client{Conn: "b"}},
		"some connections":  {func(n int) Client { return Client{Conn: strconv.Itoa(n / 1200)} }, Client{Conn: "b"}},
		"a connection each": {func(n int) Client { return Client{Conn: strconv.Itoa(n)} }, Client{Program: "b"}},
		"a host each":       {func(n int) Client { return Client{Host: strconv.Itoa(n)} }, Client{User: "b"}},
		"its own renewals":  {func(int) Client { return Client{Conn: "a"} }, Client{Conn: "a", Vital: true}},
	} {
		t.Run(name, func(t *testing.T) {
			b, open := smallProcess(20 << 20)
			var tabs []*Tab
			for n := range 60_000 {
				if tab, ok := open(c.leak(n)); ok {
					tabs = append(tabs, tab)
				}
			}
			if held := len(tabs) * streamBytes >> 20; held < 147 || held > 200 {
				t.Errorf("the leak holds %d MiB, want 147 to 200", held)
			}
			for range 5 {
				tab, ok := open(c.victim)
				if !ok {
					t.Fatal("a client with few streams was refused")
				}
				tabs = append(tabs, tab)
			}
			for _, tab := range tabs {
				tab.Close()
			}
			if y := b.tally; y.held != 0 || y.spared != 0 || len(y.clients)+len(y.conns) != 0 {
				t.Errorf("closed tabs still count: %d bytes, %d spared, %d clients", y.held, y.spared, len(y.clients))
			}
		})
	}
}

func TestAShortageLastsFromTheFirstRefusalUntilThereIsRoom(t *testing.T) {
	small, openInSmall := smallProcess(20 << 20)
	pooled := New(3 << 20)
	pool := pooled.NewLedger(10 << 20)
	for b, open := range map[*Budget]func(Client) (*Tab, bool){
		small: openInSmall,
		pooled: func(Client) (*Tab, bool) {
			tab := pool.Open(NewAllowance(0), func() string { return "user" })
			return tab, tab.Take(streamBytes)
		},
	} {
		var tabs []*Tab
		for tab, ok := open(Client{Conn: "a"}); ok; tab, ok = open(Client{Conn: "a"}) {
			tabs = append(tabs, tab)
			if b.IsRefusing() {
				t.Fatalf("a shortage after %d streams, although none was refused", len(tabs))
			}
		}
		tabs[0].Close()
		if !b.IsRefusing() {
			t.Errorf("no shortage with room for one of %d streams", len(tabs))
		}
		for _, tab := range tabs[:len(tabs)/4] {
			tab.Close()
		}
		if b.IsRefusing() {
			t.Errorf("a shortage after a quarter of %d streams have ended", len(tabs))
		}
	}
}

func TestALeakOverManyConnectionsLeavesMemoryForTheSidecarsOfAHost(t *testing.T) {
	_, open := smallProcess(20 << 20)
	for n := range 60_000 {
		open(Client{Conn: strconv.Itoa(n / 12)})
	}
	for n := range 200 {
		if _, ok := open(Client{Program: "muster", Conn: "sidecar " + strconv.Itoa(n/2)}); !ok {
			t.Fatalf("stream %d of the sidecars was refused", n)
		}
	}
}

func TestAFullProcessServesFewStreamsAndShedsIdleConnections(t *testing.T) {
	b, open := smallProcess(230 << 20)
	admitted := 0
	for n := range 100 {
		if _, ok := open(Client{Conn: strconv.Itoa(n)}); ok {
			admitted++
		}
	}
	if want := fewBytes / streamBytes; admitted != want {
		t.Errorf("%d streams were admitted, want %d", admitted, want)
	}
	b.tally.addLocked(Client{Conn: "0"}, fewBytes)
	for c, want := range map[Client]bool{{Conn: "0"}: false, {Conn: "99"}: true, {Conn: "99", Program: "b"}: false} {
		if got := b.ShouldDisconnect(c); got != want {
			t.Errorf("ShouldDisconnect(%+v) = %v, want %v", c, got, want)
		}
	}
}
