package consul

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
)

func filterEntries(ctx context.Context, expression string, n int) ([]catalogEntry, error) {
	e := catalogEntry{ServiceName: "web", ServiceMeta: map[string]string{}, Address: strings.Repeat("a", 4000)}
	for i := range 64 {
		e.ServiceTags = append(e.ServiceTags, fmt.Sprint("t", i))
		e.ServiceMeta[fmt.Sprint("k", i)] = "v"
	}
	r := &request{Request: httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil), query: url.Values{"filter": {expression}}}
	return filtered(r, slices.Repeat([]catalogEntry{e}, n))
}

func nested(collection string) string {
	expression := "a == none"
	for _, name := range "abcde" {
		expression = fmt.Sprintf("any %s as %c { %s }", collection, name, expression)
	}
	return expression
}

func TestExpensiveFiltersAreRefused(t *testing.T) {
	for expression, want := range map[string]string{
		nested("ServiceTags"): "steps",
		nested("ServiceMeta"): "steps",
		`any ServiceTags as t { Address matches "a{1000}b{1000}" }`:    "steps",
		`ServiceName matches "` + strings.Repeat("a{1000}", 100) + `"`: "regular expressions",
	} {
		_, err := filterEntries(t.Context(), expression, 1)
		if err == nil {
			t.Errorf("%.60s: was accepted", expression)
		} else if code, text := describe(err); code != http.StatusBadRequest || !strings.Contains(text, want) {
			t.Errorf("%.60s: got %d %s, want 400 about %s", expression, code, text, want)
		}
	}
}

func TestOrdinaryFiltersWorkOnLongLists(t *testing.T) {
	const expression = `ServiceMeta.k1 == v and ServiceName matches "^w[a-z]{1,62}$" and (any ServiceTags as t { t matches "^t6[3-9]" })`
	if out, err := filterEntries(t.Context(), expression, 2000); err != nil || len(out) != 2000 {
		t.Errorf("got %d entries, %v; want 2000", len(out), err)
	}
}

func TestAFilterStopsWhenItsClientLeaves(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := filterEntries(ctx, nested("ServiceTags"), 1); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the context's error", err)
	}
}
