package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestThePythonAndNodeProgramsRunThroughTheAgent(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node")
	cluster.WithProduction(t, func(p *cluster.Production) {
		const page = "guides/python-node.md"
		h2 := p.Host("h2")
		p.Host("laptop").Run(preparation(t, page) + " --services web")
		h2.Run(nameUser("anne"))
		h2.Await("muster ctl get app/limit")

		h2.Run(`mkdir -p node_modules/muster-client; cd node_modules/muster-client
			ln -s ../../muster.mjs .; echo '{"exports": "./muster.mjs"}' > package.json`)

		text, _ := os.ReadFile(page) // preparation has read it
		for _, l := range []struct{ block, library, program, file, instance, price string }{
			{"python", "python/muster.py", "python3", "app.py", "python-1", "price 1 is 42"},
			{"js", "node/muster.mjs", "node", "app.mjs", "node-1", "price 2 is 43"},
		} {
			code := regexp.MustCompile("(?s)```" + l.block + "\n(.*?)```").FindStringSubmatch(string(text))[1]
			library, _ := filepath.Abs("../sdk/" + l.library)
			h2.Run(fmt.Sprintf("cp %s .; printf %%s %s > %s", quote(library), quote(code), l.file))

			app := cluster.NewDaemon(l.file)
			app.Attach(t)
			command := "exec " + l.program + " " + l.file
			if err := app.Exec("sh", h2.Shell(), command); err != nil {
				t.Fatal(err)
			}
			for _, want := range []string{"the limit is", "holding the lock", "10.0.0.11:", "to: ann"} {
				app.Await(t, time.Minute, want)
			}
			registration := "muster ctl get --print-value-only /muster/v1/inst/default/web/h2-web-" + l.instance
			h2.Await(registration + " | grep h2")
			curl := "curl -f --unix-socket " + localnode.SystemSocket
			h2.Await(curl + " localhost/v1/services/web | grep " + l.instance)
			if state := app.Terminate(t, time.Minute); !state.Success() {
				t.Errorf("%s ended with %v", l.file, state)
			}
			h2.Await("value=$(" + registration + `) && test -z "$value"`)

			topics := regexp.MustCompile("(?s)## Topics.*?```" + l.block + "\n(.*?)```")
			code = topics.FindStringSubmatch(string(text))[1]
			h2.Run(fmt.Sprintf("printf %%s %s > %s", quote(code), l.file))
			app.Restart(t)
			app.Await(t, time.Minute, l.price)
			if state := app.Terminate(t, time.Minute); !state.Success() {
				t.Errorf("the subscriber in %s ended with %v", l.file, state)
			}
		}
	})
}
