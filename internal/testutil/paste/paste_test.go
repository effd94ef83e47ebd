package paste

import (
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

func TestCommandCopiesWhatAReaderWould(t *testing.T) {
	for _, tt := range []struct {
		text, want   string
		placeholders []string
	}{
		{text: "See `muster ctl get a`, or run `muster ctl put a b`.", want: "muster ctl put a b"},
		{text: "It's gone: `A=1 muster ctl put 'a b' 'it'\\''s'`.", want: "A=1 muster ctl put 'a b' 'it'\\''s'"},
		{text: "It's gone: see 'muster ctl get', or 'muster ctl put a b'; it's back", want: "muster ctl put a b"},
		{text: `run 'muster ctl put 'it'\''s' --x='a b'', then 'wait'`, want: `muster ctl put 'it'\''s' --x='a b'`},
		{text: "Run:\n  muster ctl put a \\\n b\nThen wait.", want: "muster ctl put a  b"},
		{text: `time=1 msg=gone remedy="muster ctl put 'a\"b' c" n=1`, want: `muster ctl put 'a"b' c`},
		{text: `{"time":"1","remedy":"muster ctl put a b","n":1}`, want: "muster ctl put a b"},
		{
			text: "`muster ctl put KEY-FILE --x=KEY`", placeholders: []string{"KEY", "$1"},
			want: "muster ctl put KEY-FILE --x=$1",
		},
	} {
		if got := Command(t, tt.text, "muster ctl put", tt.placeholders...); got != tt.want {
			t.Errorf("Command(%q) = %q, want %q", tt.text, got, tt.want)
		}
	}
}

func TestShellKeepsItsDirectoriesBetweenCommands(t *testing.T) {
	prereq.Program(t, "bash")
	binary := filepath.Join(t.TempDir(), "program")
	if err := program.WriteScript(binary, "#!/bin/sh\necho \"$1\" > \"$HOME/argument\"\n"); err != nil {
		t.Fatal(err)
	}

	sh := NewShell(t, binary)
	sh.Run(t, "muster 'a b'")
	if out, err := sh.Try(t, "cat argument; exit 3"); out != "a b\n" || err == nil {
		t.Errorf("got %q, %v; want the argument and an error", out, err)
	}
}
