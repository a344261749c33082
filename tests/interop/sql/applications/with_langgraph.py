"""Interrupts a graph, resumes it on a new connection, and reads and forks its history. libpq's variables name an empty database."""

import operator
from typing import Annotated, TypedDict

from langgraph.checkpoint.postgres import PostgresSaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


builder = StateGraph(State)
builder.add_node("draft", lambda _: {"steps": ["draft"]})
builder.add_node("review", lambda _: {"steps": [interrupt("publish?")]})
builder.add_edge(START, "draft").add_edge("draft", "review")
thread = {"configurable": {"thread_id": "1"}}

with PostgresSaver.from_conn_string("") as saver:
    saver.setup()
    assert builder.compile(saver).invoke({"steps": ["start"]}, thread)["__interrupt__"][0].value == "publish?"

with PostgresSaver.from_conn_string("") as saver:
    saver.setup()
    graph = builder.compile(saver)
    assert graph.get_state(thread).interrupts[0].value == "publish?"
    assert graph.invoke(Command(resume="yes"), thread) == {"steps": ["start", "draft", "yes"]}
    history = list(graph.get_state_history(thread))
    assert [state.next for state in history] == [(), ("review",), ("draft",), (START,)]
    print([(state.metadata["step"], state.values) for state in history])
    fork = graph.update_state(history[1].config, {"steps": ["edit"]})
    assert graph.get_state(fork).values == {"steps": ["start", "draft", "edit"]}
    assert len(list(saver.list(thread, filter={"source": "loop"}, before=history[0].config, limit=5))) == 2
    saver.delete_thread("1")
    assert not list(saver.list(None))
