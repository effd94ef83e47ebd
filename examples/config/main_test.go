package main

import (
	"context"
	"testing"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestValidSettingsApplyAndInvalidOnesAreIgnored(t *testing.T) {
	c := mustertest.Start(t, 1).Client()
	ctx, stop := context.WithCancel(t.Context())
	applied, ended := make(chan settings, 9), make(chan error)
	go func() { ended <- follow(ctx, c, "app/", func(s settings) { applied <- s }) }()
	want := settings{Greeting: "hello", Limit: 10}
	for _, change := range []struct {
		key, value string
		then       settings
	}{
		{"limit", "20", settings{"hello", 20}},
		{"limit", "many", settings{}},
		{"limit", "30", settings{"hello", 30}},
		{"greeting", "good evening", settings{"good evening", 30}},
	} {
		if want != (settings{}) {
			if got := <-applied; got != want {
				t.Errorf("settings %+v; want %+v", got, want)
			}
		}
		if _, err := c.Put(t.Context(), "app/"+change.key, []byte(change.value)); err != nil {
			t.Fatal(err)
		}
		want = change.then
	}
	if got := <-applied; got != want {
		t.Errorf("settings %+v; want %+v", got, want)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
