// The client of client.h against the nodes that QUORATE_ENDPOINTS names: `cargo run -- dev` starts three. QUORATE_KILL is the process
// of the first one, which is killed at the end.

#include <signal.h>

#include <algorithm>
#include <cstdlib>
#include <iostream>
#include <sstream>

#include "client.h"

using namespace example;

static const std::string PREFIX = "cpp-" + std::to_string(std::random_device()()) + "-";

static void check(bool holds, const std::string& what) {
  if (!holds) throw std::runtime_error("not so: " + what);
}

static std::vector<std::string> sorted(Versions versions) {
  std::sort(versions.values.begin(), versions.values.end());
  return versions.values;
}

using Texts = std::vector<std::string>;

// The machine may be busy with anything.
static constexpr uint32_t TEST_TIMEOUT_MS = 30000;

// A call that has not been sent.
static auto getCall(quorate::kv::Kv::Client kv, const std::string& key) {
  auto call = kv.getRequest();
  auto request = call.initRequest();
  request.initHeader().setBudgetMs(TEST_TIMEOUT_MS);
  auto get = request.initGet();
  get.setKey(bytes(key));
  get.initConsistency().setLevel(Level::QUORUM);
  return call;
}

static void aValueIsReadAsItWasWritten(Client& db) {
  for (const std::string& value : {std::string("hello"), std::string(), std::string(1 << 20, 'x')}) {
    db.put(PREFIX + "value", value);
    check(db.get(PREFIX + "value").values == Texts{value}, "the value comes back");
  }
}

static void aContextReplacesExactlyWhatWasRead(Client& db) {
  const std::string cart = PREFIX + "cart";
  db.put(cart, "milk");
  db.put(cart, "eggs", "", true);
  Versions found = db.get(cart);
  check(sorted(found) == Texts{"eggs", "milk"}, "both siblings are returned");
  db.put(cart, "eggs+milk", found.context);
  check(db.get(cart).values == Texts{"eggs+milk"}, "the merged value replaces them");
  db.put(cart, "jam", found.context);
  check(sorted(db.get(cart)) == Texts{"eggs+milk", "jam"}, "what was not read is kept");
}

static void aDeletedKeyIsAbsent(Client& db) {
  db.put(PREFIX + "gone", "soon");
  db.remove(PREFIX + "gone");
  Versions absent = db.get(PREFIX + "gone");
  check(absent.values.empty() && !absent.context.empty(), "it is gone, and the context covers that");
}

static void errorsAreData(Client& db) {
  try {
    db.put("", "a key may not be empty");
  } catch (const Refused& refused) {
    check(refused.code == quorate::common::ErrorCode::INVALID_REQUEST && !refused.maybeApplied, refused.what());
    return;
  }
  check(false, "an empty key is refused");
}

static void aBatchHasAResultForEachOperation(Client& db) {
  auto& node = db.session(0);
  auto call = node.client().executeRequest();
  auto request = call.initRequest();
  request.initHeader().setBudgetMs(TEST_TIMEOUT_MS);
  auto operations = request.initOperations(1000);
  for (uint32_t at = 0; at < operations.size(); at++) {
    auto put = operations[at].initPut();
    put.setKey(bytes(PREFIX + std::to_string(at)));
    put.setValue(bytes("v"));
  }
  auto answer = call.send().wait(node.scope());
  auto results = answer.getReply().getResults();
  check(results.size() == 1000, "as many results");
  for (auto result : results) check(result.isStored(), "each is stored");
}

// After cancelled calls the connection still works.
static void cancelledCallsLeaveTheConnectionAsItWas(Client& db) {
  auto& node = db.session(0);
  for (int round = 0; round < 20; round++) {
    std::vector<capnp::RemotePromise<quorate::kv::Kv::GetResults>> calls;
    for (int i = 0; i < 200; i++) calls.push_back(getCall(node.client(), PREFIX + "value").send());
    calls.clear();
    node.timer().afterDelay(100 * kj::MICROSECONDS).wait(node.scope());
  }
  check(db.get(PREFIX + "value").values.size() == 1, "it still answers");
}

// Each access counts, and a value of 1 MiB can be looked at some sixty times unless the limit is raised.
static void aReplyIsReadOftenOnceTheLimitIsRaised(const std::string& address) {
  for (bool raise : {false, true}) {
    capnp::ReaderOptions options;
    if (raise) options.traversalLimitInWords = 1 << 30;
    capnp::EzRpcClient connection(address, 0, options);
    auto greeting = connection.getMain<quorate::node::Node>().helloRequest();
    auto hello = greeting.initRequest();
    hello.setProtocolMin(quorate::node::PROTOCOL_VERSION);
    hello.setProtocolMax(quorate::node::PROTOCOL_VERSION);
    auto greeted = greeting.send().wait(connection.getWaitScope());
    auto reply = getCall(greeted.getReply().getKv(), PREFIX + "value").send().wait(connection.getWaitScope());
    size_t read = 0;
    try {
      for (; read < 200; read++) reply.getReply().getResult().getFound().getSiblings()[0].getValue();
    } catch (const kj::Exception&) {
    }
    check((read == 200) == raise, "read " + std::to_string(read) + " times");
  }
}

// Does not wait for `hello`: uses its result at once (pipelining), and drops its answer.
static void callsAreSentBeforeTheGreetingIsAnswered(const std::string& address) {
  capnp::EzRpcClient connection(address);
  auto get = [&] {
    auto greeting = connection.getMain<quorate::node::Node>().helloRequest();
    auto hello = greeting.initRequest();
    hello.setProtocolMin(quorate::node::PROTOCOL_VERSION);
    hello.setProtocolMax(quorate::node::PROTOCOL_VERSION);
    return getCall(greeting.send().getReply().getKv(), PREFIX + "value").send();
  }();
  check(get.wait(connection.getWaitScope()).getReply().getResult().isFound(), "the value is found");
}

static void operatorsCanAskToo(Client& db) {
  auto& node = db.session(0);
  auto answer = node.greeting().getAdmin().overviewRequest().send().wait(node.scope());
  check(answer.getReply().getNodes().size() == 3, "three nodes are in the ring");
  auto ring = node.client().ringRequest().send().wait(node.scope());
  check(ring.getReply().isRing() && ring.getReply().getRing().getNodes().size() == 3, "the ring says the same");
}

static void anotherNodeAnswersWhenOneIsKilled(Client& db, pid_t victim) {
  check(kill(victim, SIGKILL) == 0, "the node was running");
  for (int i = 0; i < 50; i++) {
    const std::string key = PREFIX + "after-" + std::to_string(i);
    db.put(key, "v");
    check(db.get(key).values == Texts{"v"}, "reads and writes go on");
  }
}

int main() {
  const char* endpoints = std::getenv("QUORATE_ENDPOINTS");
  if (!endpoints) {
    std::cerr << "QUORATE_ENDPOINTS names no node: cargo run -- dev, then QUORATE_ENDPOINTS=127.0.0.1:7601\n";
    return 2;
  }
  Texts addresses;
  std::istringstream list(endpoints);
  for (std::string address; std::getline(list, address, ',');) addresses.push_back(address);

  Client db(addresses);
  db.budgetMs = TEST_TIMEOUT_MS;
  auto test = [&](const char* name, auto body) {
    body();
    std::cout << "ok " << name << std::endl;
  };
  try {
    test("a value is read as it was written", [&] { aValueIsReadAsItWasWritten(db); });
    test("a context replaces exactly what was read", [&] { aContextReplacesExactlyWhatWasRead(db); });
    test("a deleted key is absent", [&] { aDeletedKeyIsAbsent(db); });
    test("errors are data", [&] { errorsAreData(db); });
    test("a batch has a result for each operation", [&] { aBatchHasAResultForEachOperation(db); });
    test("cancelled calls leave the connection as it was", [&] { cancelledCallsLeaveTheConnectionAsItWas(db); });
    test("a reply is read often once the limit is raised", [&] { aReplyIsReadOftenOnceTheLimitIsRaised(addresses[0]); });
    test("calls are sent before the greeting is answered", [&] { callsAreSentBeforeTheGreetingIsAnswered(addresses[0]); });
    test("operators can ask, too", [&] { operatorsCanAskToo(db); });
    if (const char* victim = std::getenv("QUORATE_KILL")) {
      test("another node answers when one is killed", [&] { anotherNodeAnswersWhenOneIsKilled(db, std::atoi(victim)); });
    }
  } catch (const std::exception& error) {
    std::cerr << "FAILED: " << error.what() << std::endl;
    return 1;
  } catch (const kj::Exception& error) {
    std::cerr << "FAILED: " << error.getDescription().cStr() << std::endl;
    return 1;
  }
}
