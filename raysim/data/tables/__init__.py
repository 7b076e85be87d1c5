"""Tables as data: files (rows) -> columns -> training and test rows (splits) -> arrays (encoding).

``raysim._core.files.tables`` reads the files. New rows are predicted by new_rows.py, or outside raysim by what
onnx_program.py and script_copy.py write; both read and write rows through prediction_rows.py.
"""
