package agent

import (
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/testutil/must"
)

var footprint = flag.Duration("footprint", 0, "measure the agent's memory and processor time for this long")

// useSmallPages makes the test run a copy of the binary that was written one page at a time. Linux
// caches a file in units as large as the writes that created it, and maps whole units. The resident
// size of one binary therefore varies by 10 MiB with the way in which it was written.
func useSmallPages(t *testing.T) {
	built := muster
	data, err := os.ReadFile(built)
	must.Do(t, err)
	f, err := os.OpenFile(filepath.Join(t.TempDir(), "muster"), os.O_WRONLY|os.O_CREATE, 0o700)
	must.Do(t, err)
	for page := range slices.Chunk(data, os.Getpagesize()) {
		_, err = f.Write(page)
		must.Do(t, err)
	}
	must.Do(t, f.Close())
	muster = f.Name()
	t.Cleanup(func() { muster = built })
}

// The agent registers 50 services with an HTTP check each, and watches 1,000 other instances. It
// receives a DNS query and an HTTP lookup every second.
func TestFootprint(t *testing.T) {
	if *footprint == 0 {
		t.Skip("run with -footprint 40s to measure")
	}
	useSmallPages(t)
	c := startCluster(t, 1)
	healthy := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer healthy.Close()
	for i := range 1000 {
		equal(t, "register", register(member(c), fmt.Sprint("other", i/10), fmt.Sprintf("10.1.%d.%d", i/10, i%10)), "200")
	}
	var services []string
	for i := range 50 {
		services = append(services, fmt.Sprintf("{name: s%d, addr: 10.0.0.1, ports: {http: 80}, checks: [{http: '%s'}]}", i, healthy.URL))
	}
	h := newHost(t, c.Endpoints(), "h", "", services...)
	for i := range 50 {
		h.awaitAddresses(fmt.Sprint("s", i), "10.0.0.1")
	}
	contains(t, h.agent("status"), "instances: 1050")
	<-time.After(10 * time.Second) // exclude startup and the first round of checks

	pid, began := h.cmd.Process.Pid, time.Now()
	before, err := process.CPU(pid)
	must.Do(t, err)
	for i := 0; time.Since(began) < *footprint; i++ {
		name := fmt.Sprint("other", i%100)
		equal(t, "addresses", fmt.Sprint(len(strings.Fields(resolve(h.dns, name).text+" "+lookup(h.http, name).text))), "20")
		<-time.After(time.Second)
	}
	after, err := process.CPU(pid)
	must.Do(t, err)
	memory, err := process.MemoryOf(pid)
	must.Do(t, err)
	share := 100 * float64(after-before) / float64(time.Since(began))
	t.Logf("resident %.1f MiB (peak %.1f MiB), %.2f %% of a core", float64(memory.Resident)/(1<<20), float64(memory.Peak)/(1<<20), share)
	if memory.Resident > 40<<20 || share > 0.5 {
		t.Error("the agent exceeds the limit of 40 MiB of memory or 0.5 % of CPU time")
	}
}
