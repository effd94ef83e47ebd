package balance

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// reach returns the hosts to which the balancer sends the requests for a URL. The URL's host is
// relative to the zone.
func reach(ctx context.Context, b *Balancer, url string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url+".muster.internal", nil)
	if err != nil {
		return "", err
	}
	hosts := map[string]bool{}
	for range 8 {
		resp, err := b.Transport(echoHost{}).RoundTrip(r)
		if err != nil {
			return "", err
		}
		resp.Body.Close()
		hosts[resp.Status] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(hosts)), " "), nil
}
