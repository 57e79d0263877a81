"""Output recorded from the real coding agents, with the result, session, tokens and cost that each reports."""

RECORDED = {
    "claude": (
        '{"type":"system","subtype":"init","session_id":"c3bdb1a8","tools":["Bash"]}\n'
        '{"type":"assistant","message":{"content":[{"type":"text","text":"all done"}]},"session_id":"c3bdb1a8"}\n'
        '{"type":"result","subtype":"success","is_error":false,"result":"all done","session_id":"c3bdb1a8",'
        '"total_cost_usd":0.25,"usage":{"input_tokens":1,"output_tokens":1}}\n',
        ("all done", "c3bdb1a8", 2, 0.25),
    ),
    "claude interrupted": (
        '{"type":"result","subtype":"success","is_error":true,"result":"","session_id":"c3bdb1a8"}\n',
        (None, "c3bdb1a8", None, None),
    ),
    "codex": (
        '{"type":"thread.started","thread_id":"01a28407"}\n{"type":"turn.started"}\n'
        '{"type":"item.completed","item":{"id":"item_1","type":"agent_message","text":"first"}}\n'
        '{"type":"item.completed","item":{"id":"item_2","type":"agent_message","text":"all done"}}\n'
        '{"type":"turn.completed","usage":{"input_tokens":1,"cached_input_tokens":0,"output_tokens":1}}\n',
        ("all done", "01a28407", 2, None),
    ),
    "codex killed": (
        '{"type":"thread.started","thread_id":"01a28407"}\n'
        '{"type":"item.completed","item":{"id":"item_1","type":"agent_message","text":"first"}}\n{"type":"tur',
        (None, "01a28407", None, None),
    ),
    "grok": (
        '{"type":"text","data":"all "}\n{"type":"text","data":"done"}\n'
        '{"type":"end","stopReason":"EndTurn","sessionId":"76a2","usage":{"input_tokens":1,"output_tokens":1}}\n',
        ("all done", "76a2", 2, None),
    ),
    "grok 1.0": (
        '{"type":"available_commands","tools":["run_terminal_command"]}\n'
        '{"type":"tool_call","toolCallId":"call_2","kind":"execute","rawInput":{"command":"echo hi"}}\n'
        '{"type":"text","data":"all done"}\n{"type":"usage","usage":{"input_tokens":1,"output_tokens":1}}\n'
        '{"type":"end","stopReason":"end_turn","sessionId":"01a2","total_cost_usd":0.08,'
        '"usage":{"input_tokens":2,"cache_read_input_tokens":5,"output_tokens":2,"total_tokens":9}}\n',
        ("all done", "01a2", 9, None),
    ),
    "grok interrupted": (
        '{"type":"text","data":"all "}\n{"type":"end","stopReason":"Cancelled","sessionId":"76a2"}\n',
        (None, "76a2", None, None),
    ),
}
