from store import create_app, jobs

jobs.around(create_app().app_context)
