package bench

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// A scrape is one reading of /metrics, keyed by metric name and labels.
type scrape map[string]float64

// scraper reads a server's /metrics.
type scraper struct {
	client http.Client
	url    string
}

func newScraper(addr string) *scraper {
	return &scraper{client: http.Client{Transport: &http.Transport{}}, url: "http://" + addr + "/metrics"}
}

func (s *scraper) close() { s.client.CloseIdleConnections() }

// read returns the metrics whose names start with one of prefixes.
func (s *scraper) read(ctx context.Context, prefixes ...string) (scrape, error) {
	body, err := s.get(ctx)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return parseMetrics(body, prefixes)
}

// get returns the body of the scraper's URL.
func (s *scraper) get(ctx context.Context) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		resp.Body.Close()
		return nil, fmt.Errorf("%s answered %s", s.url, resp.Status)
	}
	return resp.Body, nil
}

// parseMetrics parses the Prometheus text format.
func parseMetrics(r io.Reader, prefixes []string) (scrape, error) {
	found := scrape{}
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		line := lines.Text()
		for _, p := range prefixes {
			if !strings.HasPrefix(line, p) {
				continue
			}
			i := strings.LastIndexByte(line, ' ')
			v, err := strconv.ParseFloat(line[i+1:], 64)
			if i < 0 || err != nil {
				return nil, fmt.Errorf("cannot parse the metrics line %q: expected a name and a value", line)
			}
			found[line[:i]] = v
		}
	}
	return found, lines.Err()
}

// bucketsOf returns the buckets of a histogram, sorted by upper bound.
func (s scrape) bucketsOf(name string) cumulative {
	var c cumulative
	for key, v := range s {
		rest, ok := strings.CutPrefix(key, name+`_bucket{le="`)
		if !ok {
			continue
		}
		bound, err := strconv.ParseFloat(strings.TrimSuffix(rest, `"}`), 64) // also parses "+Inf"
		if err == nil {
			c = append(c, bucket{bound, v})
		}
	}
	slices.SortFunc(c, func(a, b bucket) int { return cmp.Compare(a.bound, b.bound) })
	return c
}

// cumulative is a Prometheus histogram, whose bucket counts are cumulative.
type cumulative []bucket

// A bucket counts the values that are less than or equal to its bound.
type bucket struct{ bound, count float64 }

// count returns the total number of values.
func (c cumulative) count() float64 {
	if len(c) == 0 {
		return 0
	}
	return c[len(c)-1].count
}

// add adds the difference between two scrapes to c and returns the sum.
func (c cumulative) add(before, after cumulative) cumulative {
	if c == nil {
		c = make(cumulative, len(after))
		for i := range after {
			c[i].bound = after[i].bound
		}
	}
	for i := range min(len(c), len(before), len(after)) {
		c[i].count += after[i].count - before[i].count
	}
	return c
}

// quantile estimates the q-quantile by interpolating within a bucket, as Prometheus does. The
// result never exceeds the highest finite bucket bound.
func (c cumulative) quantile(q float64) float64 {
	rank := q * c.count()
	var low bucket
	for _, b := range c {
		if b.count >= rank && b.count > 0 {
			if math.IsInf(b.bound, 1) {
				return low.bound
			}
			if b.count == low.count {
				return b.bound
			}
			return low.bound + (b.bound-low.bound)*(rank-low.count)/(b.count-low.count)
		}
		low = b
	}
	return 0
}
