package ctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func txnCommand(g *globals) *cobra.Command {
	var interactive bool
	var undo syncFlags
	cmd := &cobra.Command{
		Use:   "txn",
		Short: "Run a conditional transaction",
		Long: `Run several requests atomically, depending on conditions. Standard input must contain three
sections, each ended by an empty line: the conditions, the requests to run if all conditions hold,
and the requests to run otherwise.

A condition has the form TARGET("KEY") OP "OPERAND". TARGET is value, version, create, mod or lease
(or val, ver, c, m), and OP is =, !=, < or >. Lease IDs are as 'muster ctl lease' takes them. A key
that does not exist has version "0". A request is a get, put or del command with its flags. Like the
command, a del keeps the keys under /muster/, and may need --range or --literal.`,
		Example: `  # create the key unless it exists
  muster ctl txn <<'EOF'
  version("leader") = "0"

  put leader me

  get leader

  EOF

  # prompt for each section
  muster ctl txn -i`,
		PreRun: undo.record,
		RunE: g.runPrinting(txnResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 0 {
				return badArgs("txn command does not accept argument")
			}
			prompt := func(text string) {
				if interactive {
					fmt.Fprintln(v.out, text)
				}
			}
			req, err := readTxn(v.in, prompt, func(o *delFlags, args []string) (*pb.RequestOp, error) {
				op, err := o.operation(args, v.isEtcdctl())
				if err != nil {
					return nil, err
				}
				return op, o.refuseMistake(ctx, v, args)
			})
			if err != nil {
				return err
			}
			resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Txn, req)
			if err != nil {
				return err
			}
			executed := req.Failure
			if resp.Succeeded {
				executed = req.Success
			}
			for i, op := range executed[:min(len(executed), len(resp.Responses))] {
				if del := op.GetRequestDeleteRange(); del != nil {
					undo.warnIfSystem(v, del, resp.Responses[i].GetResponseDeleteRange().GetDeleted(), resp.Header.GetRevision())
				}
				if op.GetRequestTxn() != nil { // only a del that spares Muster's keys is nested
					v.noteSystemKept()
					joined := joinDeletes(resp.Responses[i].GetResponseTxn())
					resp.Responses[i].Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: joined}
				}
			}
			return v.print(txnResult{resp})
		}),
	}
	cmd.Flags().BoolVarP(&interactive, "interactive", "i", false, "prompt for the conditions, the success requests and the failure requests")
	return cmd
}

// badInput returns the error for an invalid input line.
func badInput(format string, args ...any) error {
	return &failure{code: exitInput, text: fmt.Sprintf(format, args...), hint: "see 'txn --help' for the input format"}
}

// readTxn reads a transaction's three sections: the conditions, the requests to run if they hold,
// and the requests to run otherwise.
func readTxn(in io.Reader, prompt func(string), del delParser) (*pb.TxnRequest, error) {
	lines := bufio.NewReader(in)
	req := &pb.TxnRequest{}
	prompt("compares:")
	err := readSection(lines, func(line string) error {
		c, err := parseCompare(line)
		req.Compare = append(req.Compare, c)
		return err
	})
	for _, part := range []struct {
		name string
		ops  *[]*pb.RequestOp
	}{{"success", &req.Success}, {"failure", &req.Failure}} {
		if err != nil {
			return nil, err
		}
		prompt(part.name + " requests (get, put, del):")
		err = readSection(lines, func(line string) error {
			op, err := parseRequest(line, del)
			*part.ops = append(*part.ops, op)
			return err
		})
	}
	return req, err
}

// readSection calls fn for each line up to the next empty line.
func readSection(lines *bufio.Reader, fn func(line string) error) error {
	for {
		line, err := lines.ReadString('\n')
		switch {
		case errors.Is(err, io.EOF):
			return &failure{
				code: exitInput, text: "EOF",
				hint: "the input is incomplete; each of the three sections, including the last, must end with an empty line", cause: err,
			}
		case err != nil:
			return &failure{code: exitInput, text: err.Error(), cause: err}
		}
		if line = strings.TrimSpace(line); line == "" {
			return nil
		}
		if err := fn(line); err != nil {
			return err
		}
	}
}
