from recovery import App, CallFailed

app = App(principal="firm")


@app.handler("orders")
def fulfil(payload, task):
    try:
        paid = task.wait_for(f"paid:{payload['order']}", sender="shop", expires_in=3600)
    except CallFailed:
        return "not paid within an hour"
    return f"shipped for {paid['cents']} cents"
