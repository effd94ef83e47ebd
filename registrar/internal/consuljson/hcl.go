package consuljson

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/hcl/hcl/ast"
	"github.com/hashicorp/hcl/hcl/parser"
	"github.com/hashicorp/hcl/hcl/scanner"
	"github.com/hashicorp/hcl/hcl/token"
)

// maxDepth limits the nesting of HCL, whose parser is recursive.
const maxDepth = 32

// decodeHCL decodes HCL version 1 into the types that encoding/json uses. As in HashiCorp's decoder,
// each block becomes a list of objects, repeated lists are joined, and the last of other repeated
// values wins. Errors quote no text, because Consul's settings include secrets.
func decodeHCL(data []byte) (tree map[string]any, err error) {
	at := token.Pos{Line: 1}
	defer func() {
		// The library panics on literals that it can scan but not convert, such as huge numbers.
		if recover() != nil {
			tree, err = nil, hclError(at, "invalid number or string")
		}
	}()
	data = bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n"))
	if err := scanHCL(data, &at); err != nil {
		return nil, err
	}
	file, err := parser.Parse(data)
	if err != nil {
		problem := err
		if e, ok := errors.AsType[*parser.PosError](err); ok {
			at, problem = e.Pos, e.Err
		}
		text, _, _ := strings.Cut(problem.Error(), ":")
		if strings.HasPrefix(text, "key '") {
			text = "expected = or { after a name"
		} else if text == "Unknown token" {
			text = "expected a value: put strings in double quotes"
		} else if text == "expected" {
			text = "expected name = value, or name { to start a block"
		}
		return nil, hclError(at, strings.TrimSuffix(text, " got"))
	}
	return hclObject(file.Node.(*ast.ObjectList)), nil
}

func hclError(at token.Pos, problem string) error {
	return fmt.Errorf("line %d: invalid HCL: %s", at.Line, problem)
}

// scanHCL finds the errors that the parser mishandles: it drops an assignment without a value and
// a list that ends with a brace, and has no limit on nesting. scanHCL keeps the position of the
// current token in at.
func scanHCL(data []byte, at *token.Pos) (err error) {
	s := scanner.New(data)
	s.Error = func(pos token.Pos, problem string) {
		if err == nil {
			err = hclError(pos, problem)
		}
	}
	var last token.Type
	var open []token.Type // the unclosed braces and brackets
	for names := 0; ; {
		t := s.Scan()
		if err != nil {
			return err
		}
		switch t.Type { //nolint:exhaustive // other tokens do not affect the structure
		case token.COMMENT:
			continue
		case token.LBRACE, token.LBRACK:
			open = append(open, t.Type)
		case token.RBRACE, token.RBRACK:
			if len(open) == 0 {
				break // the parser reports this
			}
			if t.Type == token.RBRACE && open[len(open)-1] == token.LBRACK {
				return hclError(t.Pos, "expected ] to end the list before }")
			}
			open = open[:len(open)-1]
		case token.NUMBER, token.FLOAT, token.STRING, token.HEREDOC:
			*at = t.Pos
			t.Value() // panics if the literal is invalid
		}
		names++
		if t.Type != token.IDENT && t.Type != token.STRING {
			names = 0
		}
		switch {
		case last == token.ASSIGN && (t.Type == token.EOF || t.Type == token.RBRACE):
			return hclError(*at, "expected a value after =")
		case len(open) > maxDepth || names > maxDepth:
			return hclError(t.Pos, fmt.Sprintf("more than %d levels of nesting", maxDepth))
		case t.Type == token.EOF:
			return nil
		}
		last, *at = t.Type, t.Pos
	}
}

func hclObject(list *ast.ObjectList) map[string]any {
	object := map[string]any{}
	for _, item := range list.Items {
		value := hclValue(item.Val)
		for i := len(item.Keys) - 1; i > 0; i-- { // a "b" {…} means a { b {…} }
			value = map[string]any{hclName(item.Keys[i]): value}
		}
		if block, ok := value.(map[string]any); ok {
			value = []any{block}
		}
		name := hclName(item.Keys[0])
		before, repeated := object[name].([]any)
		if more, ok := value.([]any); ok && repeated {
			value = append(before, more...)
		}
		object[name] = value
	}
	return object
}

func hclName(key *ast.ObjectKey) string { return key.Token.Value().(string) }

func hclValue(node ast.Node) any {
	switch node := node.(type) {
	case *ast.ObjectType:
		return hclObject(node.List)
	case *ast.ListType:
		list := make([]any, len(node.List))
		for i, item := range node.List {
			list[i] = hclValue(item)
		}
		return list
	}
	return node.(*ast.LiteralType).Token.Value()
}
