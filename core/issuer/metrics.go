package issuer

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics have no series until something is counted, so a member without CAs exports none.
type metrics struct{ enrollments, refusals, renewals *prometheus.CounterVec }

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	var errs []error
	counter := func(name, help, label string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
		if reg != nil {
			errs = append(errs, reg.Register(c))
		}
		return c
	}
	m := &metrics{
		enrollments: counter("muster_enrollments_total",
			"Identities that enrolled through this member, by kind: member, agent, link or client.", "kind"),
		refusals: counter("muster_enrollment_refusals_total",
			"Requests to enroll or renew that this member refused, by reason, such as token-expired or name-taken.",
			"code"),
		renewals: counter("muster_enrollment_renewals_total",
			"Certificates that this member renewed, including its own, by the kind of identity.", "kind"),
	}
	return m, errors.Join(errs...)
}
