package ctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/sdk"
)

// A scaleLoad is the workload of "check datascale".
type scaleLoad struct{ keys, writers int }

// pairSize is the combined size of a key and its value, in bytes.
const pairSize = 1024

func checkDatascaleCommand(g *globals) *cobra.Command {
	c := &check{}
	return c.command(g, "datascale", "Measure the memory used by a large number of keys",
		`Write keys of 1 KiB and report how much the memory of the first endpoint grew, according to its
/metrics. --load selects the number of keys: 10,000 (small), 100,000 (medium), 1,000,000 (large) or
3,000,000 (xLarge).`,
		func(ctx context.Context, v *invocation, client *sdk.Client) error {
			l, err := selectLoad(c, [4]scaleLoad{{10_000, 50}, {100_000, 200}, {1_000_000, 500}, {3_000_000, 1000}})
			if err != nil {
				return err
			}
			return c.datascale(ctx, v, client, l)
		})
}

func (c *check) datascale(ctx context.Context, v *invocation, client *sdk.Client, l scaleLoad) error {
	before, err := v.residentMemory(ctx)
	if err != nil {
		return wrapFailure(exitError, "FAIL: Could not read process_resident_memory_bytes before the put operations: %s", err)
	}
	fmt.Fprintf(v.out, "Start data scale check for work load [%d key-value pairs, %d bytes per key-value, %d concurrent clients].\n", l.keys, pairSize, l.writers)
	interruptible, stop := v.interruptible(ctx)
	defer stop()
	t := (&writeLoad{
		client: client, prefix: c.prefix, keySize: pairSize / 2, value: make([]byte, pairSize/2), writers: l.writers, timeout: v.g.commandTimeout,
		total: l.keys, progress: v.err,
		progressText: func(done int) string { return fmt.Sprintf("%d of %d", done, l.keys) },
	}).run(interruptible)
	after, err := v.residentMemory(ctx)
	if err := errors.Join(err, c.cleanUp(ctx, v, client)); err != nil {
		return err
	}
	if interruptible.Err() != nil {
		return context.Cause(interruptible)
	}
	if !t.printErrors(v.out) {
		return reported{errors.New("not all keys could be written"), exitError}
	}
	_, err = fmt.Fprintf(v.out, "PASS: Approximate system memory used : %.2f MB.\n", (after-before)/(1<<20))
	return err
}

// residentMemory returns the resident memory of the first endpoint's process, in bytes.
func (v *invocation) residentMemory(ctx context.Context) (float64, error) {
	tls, err := v.g.tlsConfig()
	if err != nil {
		return 0, err
	}
	url, transport := connect.HTTP(v.g.endpoints[0], tls, v.g.dialTimeout)
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		if value, ok := strings.CutPrefix(lines.Text(), "process_resident_memory_bytes "); ok {
			return strconv.ParseFloat(value, 64)
		}
	}
	return 0, fmt.Errorf("the response from %s/metrics (HTTP status %s) does not contain the memory usage metric", url, resp.Status)
}
