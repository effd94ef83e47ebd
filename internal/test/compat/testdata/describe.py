"""Prints the public names of the Python module on standard input, and their definitions, as JSON.

Each parameter has its own entry, so that a new optional one changes no other entry.
"""

import ast
import json
import sys

offer: dict[str, str] = {}


def source(node: ast.AST | None) -> str:
    return ast.unparse(node) if node else "none"


def is_public(name: str) -> bool:
    return name.isidentifier() and (not name.startswith("_") or name.endswith("__"))


def describe_function(name: str, function: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
    decorators = "".join(f"@{source(d)} " for d in function.decorator_list)
    if "@property" in decorators:
        offer[name], offer[f"{name}:type"] = "read-only", source(function.returns)
        return
    if ".setter" in decorators:
        offer[name] = "variable"
        return

    args = function.args
    positional = args.posonlyargs + args.args
    defaults = [*[None] * (len(positional) - len(args.defaults)), *args.defaults, *args.kw_defaults]
    required = []
    for i, (arg, default) in enumerate(zip(positional + args.kwonlyargs, defaults)):
        if arg.arg == "self":
            continue
        place = "keyword" if arg in args.kwonlyargs else f"position {i}" + " only" * (arg in args.posonlyargs)
        offer[f"{name}({arg.arg})"] = f"{source(arg.annotation)}, {place}"
        if default:
            offer[f"{name}({arg.arg})"] += f", default {source(default)}"
        else:
            required.append(arg.arg)

    for stars, rest in ("*", args.vararg), ("**", args.kwarg):
        if rest:
            offer[f"{name}({stars})"] = source(rest.annotation)

    keyword = "async def" if isinstance(function, ast.AsyncFunctionDef) else "def"
    offer[name] = f"{decorators}{keyword}({', '.join(required)}) -> {source(function.returns)}"


def describe_variables(scope: str, node: ast.AST, prefix: str = "") -> None:
    if not isinstance(node, (ast.Assign, ast.AnnAssign)):
        return
    for target in map(source, node.targets if isinstance(node, ast.Assign) else [node.target]):
        name = target.removeprefix(prefix)
        if target.startswith(prefix) and is_public(name):
            offer[scope + name] = "variable"
            if isinstance(node, ast.AnnAssign):
                offer[f"{scope}{name}:type"] = source(node.annotation)


def describe(scope: str, body: list[ast.stmt]) -> None:
    for node in body:
        describe_variables(scope, node)
        if isinstance(node, ast.ClassDef) and is_public(node.name):
            offer[scope + node.name] = f"class({', '.join(map(source, node.bases))})"
            describe(f"{scope}{node.name}.", node.body)
            for inner in ast.walk(node):
                describe_variables(f"{scope}{node.name}.", inner, "self.")
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and is_public(node.name):
            describe_function(scope + node.name, node)


describe("", ast.parse(sys.stdin.read()).body)
json.dump(offer, sys.stdout)
