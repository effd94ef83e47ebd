package topic_test

import (
	"errors"
	"testing"

	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

func TestSubscribeRefusesACursorWithoutAName(t *testing.T) {
	run(t, "empty", func(r *rig) {
		for _, err := range r.mine.Subscribe(r.Context(), topic.FromCursor("")) {
			r.equal(errors.Is(err, sdk.ErrInvalid), true)
			return
		}
		r.Fatal("the subscription ended without an error")
	})
}
