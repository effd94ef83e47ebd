//go:build unix

package template

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAnEmptyKeyDoesNotBlankAFile(t *testing.T) {
	for _, function := range []string{"key", "config"} {
		t.Run(function, func(t *testing.T) {
			inBubble(t, "{{"+function+` "deny"}}`+"\n", func(r *rig) {
				const refused = `waiting: key "deny" is empty`
				r.put("deny", "")
				r.start()
				r.expect("\n", "current") // a missing file is created

				r.put("deny", "rule")
				r.expect("rule\n", "current")
				r.put("deny", "")
				r.expect("rule\n", refused)
				r.put("deny", " \n")
				r.start()
				r.expect("rule\n", refused)

				must.Get(0, os.Remove(r.file.Dest))
				r.expect(" \n\n", "current")

				r.put("deny", "rule")
				r.expect("rule\n", "current")
				r.file.OnEmpty = "render"
				r.put("deny", "")
				r.start()
				r.expect("\n", "current")
			})
		})
	}
}

func TestAnOptionalKeyMayBlankAFile(t *testing.T) {
	inBubble(t, `{{keyOrDefault "deny" ""}}`, func(r *rig) {
		r.put("deny", "rule")
		r.start()
		r.expect("rule", "current")
		r.put("deny", "")
		r.expect("", "current")
	})
}

func TestAKeyThatWasEmptyBeforeDoesNotKeepARemovedInstance(t *testing.T) {
	inBubble(t, `{{$options := key "options"}}{{range service "web"}}{{.ID}}{{$options}}{{end}}`, func(r *rig) {
		r.put("options", "!")
		r.register("web1", 0, up)
		r.start()
		r.expect("web1!", "current")
		r.put("options", "")
		r.expect("web1", "current")

		r.start()
		r.deregister("web1")
		r.expect("", "current")
	})
}
