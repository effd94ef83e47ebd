// Package certmetric reports when a daemon's certificates expire. All daemons use it, so that one
// alert covers them, whether their certificates are renewed automatically or by hand.
package certmetric

import (
	"crypto/x509"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// A Use says what a certificate is for. It is the value of the metrics' label "use".
type Use string

// The uses.
const (
	Server   Use = "server"    // presented to clients
	Peer     Use = "peer"      // presented to other members
	Client   Use = "client"    // presented to the cluster
	CA       Use = "ca"        // verifies the other end of client connections
	PeerCA   Use = "peer-ca"   // verifies other members
	Source   Use = "source"    // presented to a link's source cluster
	SourceCA Use = "source-ca" // verifies a link's source cluster
)

var (
	expiryDesc = prometheus.NewDesc("muster_certificate_expiry_timestamp_seconds",
		"When the first of the certificates for each use expires, in seconds since the Unix epoch. "+
			"The uses are server, peer, client, ca and peer-ca, and for a link's source cluster, source and source-ca.", []string{"use"}, nil)
	startDesc = prometheus.NewDesc("muster_certificate_start_timestamp_seconds",
		"When the certificate that expires first became valid, in seconds since the Unix epoch.", []string{"use"}, nil)
	failuresDesc = prometheus.NewDesc("muster_certificate_renewal_failures_total",
		"Number of failed attempts to renew a certificate that the cluster issued.", nil, nil)
)

// A Func returns the certificate that is currently in use, or nil. It is called for each scrape,
// and must be safe for concurrent use.
type Func func() *x509.Certificate

// A Collector is a Prometheus collector. Its zero value reports no certificates. It is safe for
// concurrent use, and may be extended after it was registered.
type Collector struct {
	mu       sync.Mutex
	uses     []Use // in the order of their first Add
	funcs    map[Use][]Func
	failures []func() uint64
}

// Add reports a certificate. Of several certificates for one use, the first to expire is reported.
func (c *Collector) Add(use Use, f Func) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.funcs == nil {
		c.funcs = map[Use][]Func{}
	}
	if c.funcs[use] == nil {
		c.uses = append(c.uses, use)
	}
	c.funcs[use] = append(c.funcs[use], f)
}

// AddFailures adds a count of failed renewals to the counter, which is zero without any.
func (c *Collector) AddFailures(count func() uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failures = append(c.failures, count)
}

// A Validity is the period in which the certificate for a use is valid.
type Validity struct {
	Use       Use       `json:"use"`
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
}

// Validities returns the period of the certificate that expires first, for each use that has one.
func (c *Collector) Validities() (all []Validity) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, use := range c.uses {
		var first *x509.Certificate
		for _, f := range c.funcs[use] {
			if cert := f(); cert != nil && (first == nil || cert.NotAfter.Before(first.NotAfter)) {
				first = cert
			}
		}
		if first != nil {
			all = append(all, Validity{use, first.NotBefore, first.NotAfter})
		}
	}
	return all
}

// Summarize describes validities for a status line, such as "client until 2027-01-25T08:00:00Z".
func Summarize(all []Validity) string {
	parts := make([]string, len(all))
	for i, v := range all {
		parts[i] = fmt.Sprintf("%s until %s", v.Use, v.NotAfter.UTC().Format(time.RFC3339))
	}
	return strings.Join(parts, ", ")
}

// Describe implements prometheus.Collector.
func (*Collector) Describe(descs chan<- *prometheus.Desc) {
	descs <- expiryDesc
	descs <- startDesc
	descs <- failuresDesc
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(metrics chan<- prometheus.Metric) {
	for _, v := range c.Validities() {
		metrics <- prometheus.MustNewConstMetric(expiryDesc, prometheus.GaugeValue, float64(v.NotAfter.Unix()), string(v.Use))
		metrics <- prometheus.MustNewConstMetric(startDesc, prometheus.GaugeValue, float64(v.NotBefore.Unix()), string(v.Use))
	}
	metrics <- prometheus.MustNewConstMetric(failuresDesc, prometheus.CounterValue, float64(c.countFailures()))
}

func (c *Collector) countFailures() (n uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, count := range c.failures {
		n += count()
	}
	return n
}
