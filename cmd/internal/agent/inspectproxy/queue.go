package inspectproxy

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
)

// WaitingTime asks a member, with a caller's token, for the longest time in seconds for which an
// item of a queue has been ready.
func (p *Proxy) WaitingTime(ctx context.Context, token, queue string) (float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the request's turn

	r, err := p.forward(ctx, &http.Request{
		URL:    &url.URL{Path: Path + "queue", RawQuery: url.Values{"name": {queue}}.Encode()},
		Header: http.Header{"Authorization": {"Bearer " + token}},
	})
	if err != nil {
		return 0, err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("the member answered %s", r.Status)
	}

	var answer struct {
		Seconds float64 `json:"waiting_seconds"`
	}
	err = json.NewDecoder(r.Body).Decode(&answer)
	return answer.Seconds, err
}
