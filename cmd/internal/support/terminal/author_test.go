package terminal

import (
	"strings"
	"testing"
)

func TestTheAuthorUnderSudoIsTheUserWhoRanIt(t *testing.T) {
	t.Setenv("SUDO_USER", "")
	_, host, _ := strings.Cut(Author(), "@")
	t.Setenv("SUDO_USER", "ann")
	if got, want := Author(), "ann@"+host; got != want || host == "" {
		t.Errorf("the author is %q, want %q with a host name", got, want)
	}
}
