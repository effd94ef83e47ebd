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
		enrollments: counter("muster_enrollments_total", "Machines that enrolled through this member.", "kind"),
		refusals:    counter("muster_enrollment_refusals_total", "Requests to enroll or renew that this member refused.", "code"),
		renewals:    counter("muster_enrollment_renewals_total", "Certificates that this member renewed, including its own.", "kind"),
	}
	return m, errors.Join(errs...)
}
