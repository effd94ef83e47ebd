package registrar

import (
	"strings"
	"testing"
)

func TestAnUnknownStopSignalOrKillModeListsTheChoices(t *testing.T) {
	for _, c := range []struct{ signal, mode, want string }{
		{"KILL", "group", stopSignalNames},
		{"HUP", "group", stopSignalNames},
		{"3", "group", stopSignalNames},
		{"", "process", "auto, group or mixed"},
	} {
		if _, err := parseStopPolicy(c.signal, c.mode, nil); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
