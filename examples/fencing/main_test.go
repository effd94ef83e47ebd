package main

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestResourceRejectsFormerHolder(t *testing.T) {
	server := httptest.NewServer(resource())
	defer server.Close()
	early := sdk.Token{Revision: 1} // older than any token that this store issues
	if err := put(t.Context(), server.URL, "early", early); err != nil {
		t.Fatal(err)
	}
	if err := client(t.Context(), mustertest.Start(t, 1).Client(), server.URL, "late", 0); err != nil {
		t.Fatal(err)
	}
	if err := put(t.Context(), server.URL, "early", early); err == nil || !strings.Contains(err.Error(), "409") {
		t.Errorf("the earlier holder's write: %v; want 409", err)
	}
}
