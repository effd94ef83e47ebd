//go:build !linux

package idleticker

import "time"

type alarm struct{}

func openAlarm() alarm { return alarm{} }

func (alarm) sleep(time.Duration) bool { return false }

func (alarm) close() {}

func wakeMonitor() {}
