package server

import (
	"context"
	"errors"
	"net/http"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/ops"
)

// scrapeLoginTime returns how long a scrape may wait for the check of its password. Wrong ones are
// delayed, which must not make the member seem down.
func scrapeLoginTime(q *http.Request) time.Duration {
	const limit = 3 * time.Second
	if timeout, err := time.ParseDuration(q.Header.Get("X-Prometheus-Scrape-Timeout-Seconds") + "s"); err == nil {
		return min(timeout/3, limit)
	}
	return limit
}

// ExportNamed sets the source of the metrics that depend on the permissions of the caller in ctx.
func (in *Insight) ExportNamed(gather func(ctx context.Context) []*dto.MetricFamily) {
	in.named.Store(&gather)
}

// namedMetrics returns the metrics that depend on what the scraper may read. A scrape's credentials
// may be meant for a proxy, so wrong ones yield a metric instead of an error.
func (s *Server) namedMetrics(q *http.Request) []*dto.MetricFamily {
	gather, v := s.insight.named.Load(), s.node.View()
	if gather == nil && len(v.Quotas) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(q.Context(), scrapeLoginTime(q))
	defer cancel()

	ctx, err := s.router.AuthorizeScrape(ctx, q, s.cfg.TLS.Verifies())
	if err == nil {
		v = s.node.View() // it must not be older than the login
		families := quotaMetrics(v.Quotas, s.visibleQuotas(ctx, v))
		if gather != nil {
			families = append(families, (*gather)(ctx)...)
		}
		return families
	}

	families := quotaMetrics(v.Quotas, func(string) bool { return false })
	if errors.Is(err, access.ErrUnauthenticated) {
		return families
	}
	failed := ops.NewGauges("muster_scrape_login_failed",
		"1 if the scrape's credentials were refused, so that it lacks the series that name services.")
	failed.Add(1)
	return append(families, failed.Family)
}
