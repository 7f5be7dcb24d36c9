// Checks a history of a strong bucket with Porcupine: whether every operation can have taken effect at one moment between its call and
// its return. Reads a JSON object a line: the operations of one run, recorded by tests/e2e/consistency/strong.rs. Ends with exit code 1 if they can't.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// How long the search may take; a history without an answer by then has proven nothing.
const patience = 5 * time.Minute

// Operation is one call of a client. Values are unique; the empty one means that the key has none.
type Operation struct {
	Client int    `json:"client"`
	Call   int64  `json:"call"`
	Return int64  `json:"return"`
	Key    string `json:"key"`
	// get, put, cas (replace Expect by Value) or delete.
	Kind   string `json:"kind"`
	Expect string `json:"expect"`
	Value  string `json:"value"`
	// done, conflict, or unknown: it may have taken effect, now or later.
	Outcome string `json:"outcome"`
}

func step(state, input, _ any) (bool, any) {
	value, operation := state.(string), input.(Operation)
	switch operation.Kind {
	case "get":
		return value == operation.Value, value
	case "put":
		return true, operation.Value
	case "delete":
		return true, ""
	case "cas":
		isExpected := value == operation.Expect
		next := value
		if isExpected {
			next = operation.Value
		}
		return operation.Outcome == "unknown" || isExpected == (operation.Outcome == "done"), next
	}
	return false, value
}

func main() {
	operations, err := read()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	model := porcupine.Model{
		Partition: byKey,
		Init:      func() any { return "" },
		Step:      step,
	}
	switch porcupine.CheckOperationsTimeout(model, operations, patience) {
	case porcupine.Ok:
		fmt.Printf("%d operations are linearizable\n", len(operations))
	case porcupine.Illegal:
		fmt.Printf("%d operations are not linearizable\n", len(operations))
		os.Exit(1)
	default:
		fmt.Printf("no answer within %s\n", patience)
		os.Exit(3)
	}
}

func read() ([]porcupine.Operation, error) {
	var operations []porcupine.Operation
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var operation Operation
		if err := json.Unmarshal(lines.Bytes(), &operation); err != nil {
			return nil, fmt.Errorf("line %d: %w", len(operations)+1, err)
		}
		if operation.Outcome == "unknown" {
			operation.Return = math.MaxInt64
		}
		operations = append(operations, porcupine.Operation{
			ClientId: operation.Client, Input: operation, Call: operation.Call, Return: operation.Return,
		})
	}
	return operations, lines.Err()
}

func byKey(history []porcupine.Operation) [][]porcupine.Operation {
	keys := map[string][]porcupine.Operation{}
	for _, operation := range history {
		key := operation.Input.(Operation).Key
		keys[key] = append(keys[key], operation)
	}
	var parts [][]porcupine.Operation
	for _, part := range keys {
		parts = append(parts, part)
	}
	return parts
}
