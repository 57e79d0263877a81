def plan(payload, task):
    change = task.call("code", payload)
    review = task.call("review", {"prompt": "Review this change.", "change": change})
    if task.ask("boss", f"Accept it? The reviewer says: {review['answer']}", choices=["yes", "no"]) != "yes":
        return "rejected"
    return change["answer"]
