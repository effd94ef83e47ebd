package columns

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/base/termescape"
)

func render(t *testing.T, style Style, rows ...[]string) string {
	t.Helper()
	var b strings.Builder
	table := Table{
		Headings: []string{"name", "state", "n", "tags", "note"},
		Kinds:    map[string]Kind{"state": Status, "n": Number, "tags": Wrapped, "note": Prose},
		Rows:     rows,
	}
	if err := table.Write(&b, style); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestColumnsGiveWayOnANarrowTerminal(t *testing.T) {
	for width, want := range map[int]string{
		100: `
NAME  STATE    N  TAGS                   NOTE
web   up       7  blue,green,canary red
订单  down   120  -                      数据库连接失败，正在重试；请检查主库的地址和端口是否正确
`,
		84: `
NAME  STATE    N  TAGS              NOTE
web   up       7  blue,green,
                  canary red
订单  down   120  -                 数据库连接失败，正在重...库的地址和端口是否正确
`,
		40: `
NAME  STATE    N  TAGS
web   up       7  blue,green,canary red
订单  down   120  -
  note: 数据库连接失败...和端口是否正确
`,
		1: `
NAME  STATE    N
web   up       7
  tags: blue,green,
        canary red
订单  down   120
  note: 数据库...否正确
`,
	} {
		got := render(t, Style{Width: width},
			[]string{"web", "up", "7", "blue,green,canary red", ""},
			[]string{"订单", "down", "120", "", "数据库连接失败，正在重试；请检查主库的地址和端口是否正确"})
		if "\n"+got != want {
			t.Errorf("width %d: got\n%swant%s", width, got, want)
		}
	}
}

func TestOnlyAStatusHasAColour(t *testing.T) {
	got := render(t, Style{Width: 80, Color: true},
		[]string{"down", "PASSING", "1", "", ""},
		[]string{"b", "expired (renewable)", "2", "-", ""},
		[]string{"c", "lost", "3", "", ""},
		[]string{"d", "left", "4", "", ""})
	want := "NAME  STATE                N\n" +
		"down  \x1b[32mPASSING\x1b[0m              1\n" +
		"b     \x1b[33mexpired (renewable)\x1b[0m  2\n" +
		"c     \x1b[31mlost\x1b[0m                 3\n" +
		"d     left                 4\n"
	if got != want {
		t.Errorf("got\n%q, want\n%q", got, want)
	}
}

func TestEnormousNameDoesNotPadOtherRows(t *testing.T) {
	long := strings.Repeat("x", 1000)
	got := render(t, Style{Width: 80}, []string{"a", "up", "", "", ""}, []string{long, "up", "", "", ""})
	if want := "NAME  STATE\na     up\n" + long + "  up\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestEnvironmentSetsTheStyle(t *testing.T) {
	for variable, want := range map[string]Style{
		"TERM=xterm": {80, true}, "TERM=dumb": {80, false}, "NO_COLOR=1": {80, false},
		"COLUMNS=132": {132, true}, "COLUMNS=-1": {80, true}, "COLUMNS=wide": {80, true},
	} {
		for _, name := range []string{"TERM", "NO_COLOR", "COLUMNS"} {
			t.Setenv(name, "")
		}
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
		if got := StyleOf(io.Discard); got != want {
			t.Errorf("%s: got %+v, want %+v", variable, got, want)
		}
	}
}

func TestWriteErrorIsReturned(t *testing.T) {
	r, w := io.Pipe()
	r.Close()
	err := Table{Headings: []string{"name"}, Rows: [][]string{{"a"}}}.Write(w, Style{Width: 80})
	if !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("got %v", err)
	}
}

func FuzzNamesStayWholeAndHarmless(f *testing.F) {
	f.Add("a\x1b[2J\n", " a,, b ", "e\u0301\xff"+strings.Repeat("界", 50), uint8(40))
	f.Add("web", strings.Repeat("a, ", 40), strings.Repeat("🇨🇳", 40), uint8(0))
	f.Fuzz(func(t *testing.T, name, tags, note string, width uint8) {
		got := render(t, Style{Width: int(width)}, []string{name, "up", "1", tags, note})
		if termescape.Lines(got) != got || (name != absent && !strings.Contains(got, termescape.Text(name))) {
			t.Errorf("got %q", got)
		}
	})
}
