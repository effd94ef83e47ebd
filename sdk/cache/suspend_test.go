package cache

import (
	"log/slog"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/binding"
)

func TestMessagesThatWaitedDuringASuspensionConfirmNothing(t *testing.T) {
	f := &Feed{cfg: Config{PingInterval: DefaultPingInterval, Logger: slog.New(slog.DiscardHandler)}, binding: binding.New(binding.Config{})}
	f.mu.listed(f.binding.Current(), 7, time.Now().Add(-time.Minute))
	f.recordBeat(7)
	f.recordResponse()
	if age := f.Staleness(); age < time.Minute {
		t.Errorf("the age is %v after a beat that may be a minute old", age)
	}
	before := f.mu.freshness
	f.recordPing(&before, time.Now(), 7, nil, func() {})
	if f.Staleness() != 0 {
		t.Errorf("the age is %v after a ping", f.Staleness())
	}
}
