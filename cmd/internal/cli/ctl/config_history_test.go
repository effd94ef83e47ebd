package ctl

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestPublishAppearsInTheHistoryWithoutItsValue(t *testing.T) {
	slot.Parallel(t)
	r := newSettingRig(t)
	r.follow(r.client, "h1")
	r.run("bad", publishAtOnce, exitError)
	r.run("", "history --kind change", 0, `config offer "app/k"`, `config withdraw "app/k"`, "!config publish")

	r.run("hunter2", publishAtOnce, 0)
	r.run("", "history --kind change", 0, `config publish "app/k"`)
	r.run("", "history -w json", 0, "!hunter2", "!aHVudGVy", "!trailing comma")
}
