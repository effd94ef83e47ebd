package httpapi

import (
	"context"
	"net/http"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/limit/budget"
)

// manyServices is the threshold for service lists: a list with this many services counts as a large
// response.
const manyServices = budget.Small / 100

// awaitBudget waits until the server's memory budget has enough space for a large response.
func awaitBudget(ctx context.Context) error {
	if err := budget.Build(ctx); err != nil {
		return httpx.Errorf(http.StatusTooManyRequests, "%v", err)
	}
	return nil
}

// awaitBudgetIfLarge calls awaitBudget if a response with these instances would be large.
func awaitBudgetIfLarge(ctx context.Context, instances []*catalog.InstanceView) error {
	size := 0
	for _, v := range instances {
		if size += estimateSize(v); size > budget.Small {
			return awaitBudget(ctx)
		}
	}
	return nil
}

// awaitBudgetIfLarge calls awaitBudget if the stream's next update may be large.
func (s *follower) awaitBudgetIfLarge(ctx context.Context, sites []site) error {
	size := 0
	for i, at := range sites {
		if at.Service == nil {
			continue
		}
		known := s.known[i]
		for _, v := range at.Service.WithWorkers() {
			for len(known) > 0 && known[0] != v && known[0].Instance.ID < v.Instance.ID {
				known = known[1:]
			}
			if len(known) > 0 && known[0] == v && !s.withheld[i] || !s.filter.matches(v, at.visibility) {
				continue
			}
			if size += estimateSize(v); size > budget.Small {
				return awaitBudget(ctx)
			}
		}
	}
	return nil
}

// estimateSize returns roughly how many bytes an instance takes as JSON.
func estimateSize(v *catalog.InstanceView) int {
	in := &v.Instance
	size := 200 + 60*len(in.Endpoints)
	for _, tag := range in.Tags {
		size += len(tag)
	}
	for key, value := range in.Meta {
		size += len(key) + len(value)
	}
	return size
}
